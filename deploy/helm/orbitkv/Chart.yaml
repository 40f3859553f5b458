apiVersion: v2
name: orbitkv
description: A manager of the KV cache for LLM inference on each chosen node
version: 0.9.0
appVersion: 0.9.0
