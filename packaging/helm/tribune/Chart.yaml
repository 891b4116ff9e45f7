apiVersion: v2
name: tribune
description: Service discovery and configuration, compatible with Consul
version: 0.5.0
appVersion: 0.5.0
# The image has no shell, so the pods use the sleep action of lifecycle hooks.
kubeVersion: ">=1.30.0-0"
