# Gives each node its DNS name. A node becomes ready only after it has reached the others, so the names must exist earlier.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "rookery.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "rookery.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 7443, targetPort: client}
    - {name: peer, port: 7444, targetPort: peer}
---
# Leads to any ready node.
apiVersion: v1
kind: Service
metadata:
  {{- include "rookery.metadata" . | nindent 2 }}
spec:
  selector:
    {{- include "rookery.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 7443, targetPort: client}
