apiVersion: v2
name: orbitkv
description: A manager of the KV cache for LLM inference on each chosen node
version: 0.8.0
appVersion: 0.8.0
