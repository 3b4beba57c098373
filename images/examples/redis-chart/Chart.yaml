apiVersion: v2
name: redis
version: 1.0.0
description: Redis with Sentinel, without a password. docs/guides/clustered-database.md uses it.
