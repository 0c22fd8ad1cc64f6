{{- if .Values.certManager.enabled }}
{{- $_ := required "certManager is enabled, but has no issuer. Set certManager.issuerRef.name." .Values.certManager.issuerRef.name }}
{{- range $node := splitList " " (include "rookery.nodes" .) }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $node }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "rookery.labels" $ | nindent 4 }}
spec:
  secretName: {{ $node }}-tls
  commonName: {{ $node }}
  dnsNames:
    - {{ $node }}
    - {{ $node }}.{{ include "rookery.peerDomain" $ }}
    - {{ $.Release.Name }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
    {{- with $.Values.clientDomain }}
    - {{ $node }}.{{ . }}
    {{- end }}
    {{- range $.Values.certManager.extraDnsNames }}
    - {{ quote . }}
    {{- end }}
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always}
  duration: {{ $.Values.certManager.duration }}
  renewBefore: {{ $.Values.certManager.renewBefore }}
  issuerRef:
    {{- toYaml $.Values.certManager.issuerRef | nindent 4 }}
{{- end }}
{{- end }}
