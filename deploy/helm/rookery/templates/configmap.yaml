apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "rookery.metadata" . | nindent 2 }}
data:
  rookery.toml: |
    # The environment of the pod has the node's name, addresses and keys.
    {{- .Values.config | nindent 4 }}
  {{- if .Values.formation }}
    {{- include "rookery.checkFormation" . }}
    [formation]
    file = "cluster.toml"
  cluster.toml: {{ .Values.formation | quote }}
  {{- end }}
