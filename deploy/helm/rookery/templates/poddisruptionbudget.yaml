apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "rookery.metadata" . | nindent 2 }}
spec:
  # Also in a larger cluster: a database has three replicas by default.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "rookery.selector" . | nindent 6 }}
