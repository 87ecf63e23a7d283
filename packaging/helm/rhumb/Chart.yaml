apiVersion: v2
name: rhumb
description: One OpenAI-compatible endpoint in front of GPU fleets in many regions
type: application
version: 0.1.0
appVersion: "0.1.0"
# For the label with the number of a StatefulSet's pod.
kubeVersion: ">=1.28.0-0"
annotations:
  licenses: Apache-2.0
