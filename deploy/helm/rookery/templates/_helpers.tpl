{{- define "rookery.selector" -}}
app.kubernetes.io/name: rookery
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "rookery.labels" -}}
{{ include "rookery.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- define "rookery.metadata" -}}
name: {{ .Release.Name | quote }}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "rookery.labels" . | nindent 2 }}
{{- end }}

{{/* The names of the nodes, separated by spaces. They are also the names of their pods and Secrets. */}}
{{- define "rookery.nodes" -}}
{{- range $index := until (int .Values.replicas) }}{{ if $index }} {{ end }}{{ $.Release.Name }}-{{ $index }}{{ end }}
{{- end }}

{{- define "rookery.peerDomain" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "rookery.clientDomain" -}}
{{ .Values.clientDomain | default (include "rookery.peerDomain" .) }}
{{- end }}

{{/* Refuses a formation file with which the pods would wait forever. */}}
{{- define "rookery.checkFormation" -}}
{{- if .Values.certManager.enabled }}
  {{- fail "formation is set, but it cannot list the certificates of cert-manager. Install without certManager.enabled. Then upgrade with it, and without formation." }}
{{- end }}
{{- $listed := len (regexFindAll "(?m)^peer_address = " .Values.formation -1) }}
{{- if ne $listed (int .Values.replicas) }}
  {{- fail (printf "formation lists %d nodes, but replicas is %d. For a new cluster, make them equal. For an existing cluster, upgrade without formation." $listed (int .Values.replicas)) }}
{{- end }}
{{- range splitList " " (include "rookery.nodes" .) }}
  {{- $client := printf "%s.%s:7443" . (include "rookery.clientDomain" $) }}
  {{- $peer := printf "%s.%s:7444" . (include "rookery.peerDomain" $) }}
  {{- range $text := list (printf "name = %q" .) (quote $client) (quote $peer) }}
    {{- if not (contains $text $.Values.formation) }}
      {{- fail (printf "formation does not contain %s, so it was made for another release, namespace or domain. Run `rookery init` with the names and addresses of these pods." $text) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
