apiVersion: v2
name: ocache
description: A cluster of the OCache object cache
version: 0.9.0
appVersion: 0.9.0
