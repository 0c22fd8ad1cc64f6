{{- if .Values.podMonitor.enabled }}
{{- if and .Values.networkPolicy.enabled (not .Values.networkPolicy.monitoring) }}
  {{- fail "podMonitor is enabled, but the network policy blocks the metrics. Add the pods of Prometheus to networkPolicy.monitoring." }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "rookery.metadata" . | nindent 2 }}
    {{- with .Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "rookery.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: ops
      path: /metrics
      interval: {{ .Values.podMonitor.interval }}
      relabelings:
        # The alerts need a job for each cluster, with `rookery` in its name.
        - {action: replace, replacement: rookery/{{ .Release.Namespace }}/{{ .Release.Name }}, targetLabel: job}
        # The default is the IP address, which changes with each new pod.
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
{{- end }}
