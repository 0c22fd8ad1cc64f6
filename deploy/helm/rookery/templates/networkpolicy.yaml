{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "rookery.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "rookery.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # A new node joins through the client port.
    - ports: [{port: 7443}, {port: 7444}]
      from:
        - podSelector:
            matchLabels:
              {{- include "rookery.selector" . | nindent 14 }}
    {{- /* An empty `from` would admit everything, so an empty list must leave out its rule. */}}
    {{- with .Values.networkPolicy.clients }}
    - ports: [{port: 7443}]
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - ports: [{port: 7445}]
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
