apiVersion: v2
name: penstock
description: A durable, partitioned, replicated log with a gRPC API, which speaks Kafka's protocol
type: application
version: 0.23.0
appVersion: 0.23.0
kubeVersion: ">=1.28.0-0" # numbers the pods from 1, and tells each its number
