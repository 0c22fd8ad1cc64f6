{{- $nodes := splitList " " (include "rookery.nodes" .) }}
{{- $files := compact (list .Values.masterKey.current .Values.masterKey.next) | uniq }}
{{- if not .Values.certManager.enabled }}
  {{- $files = concat $files (list "node.crt" "node.key" "ca.crt") }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "rookery.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-nodes
  # No node is ready without a quorum, so the first pod must not block the others.
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ .Values.updateStrategy }}
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels:
      {{- include "rookery.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "rookery.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        # Leaves out the formation file: removing it must not restart the remaining nodes while one is lost.
        checksum/config: {{ sha256sum .Values.config | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "topologySpreadConstraints" "priorityClassName" }}
      {{- with get $.Values $key }}
      {{- toYaml (dict $key .) | nindent 6 }}
      {{- end }}
      {{- end }}
      {{- with .Values.antiAffinityKey }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: {{ . }}
              labelSelector:
                matchLabels:
                  {{- include "rookery.selector" $ | nindent 18 }}
      {{- end }}
      containers:
        - name: rookery
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [start]
          # Variables instead of arguments, because the commands of `kubectl exec` need the same settings.
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: ROOKERY_CONFIG_FILE, value: /etc/rookery/rookery.toml}
            - {name: ROOKERY_NODE__NAME, value: $(POD_NAME)}
            # A subfolder, because the root of a volume is often open to all users.
            - {name: ROOKERY_NODE__DATA, value: /var/lib/rookery/data}
            - {name: ROOKERY_LISTEN__CLIENT, value: "{{ .Values.listenAddress }}:7443"}
            - {name: ROOKERY_LISTEN__PEER, value: "{{ .Values.listenAddress }}:7444"}
            - {name: ROOKERY_LISTEN__OPS, value: "{{ .Values.listenAddress }}:7445"}
            - {name: ROOKERY_ADVERTISE__CLIENT, value: "$(POD_NAME).{{ include "rookery.clientDomain" . }}:7443"}
            - {name: ROOKERY_ADVERTISE__PEER, value: "$(POD_NAME).{{ include "rookery.peerDomain" . }}:7444"}
            - {name: ROOKERY_ENCRYPTION__MASTER_KEY_FILE, value: /run/keys/{{ .Values.masterKey.current }}}
            {{- with .Values.masterKey.next }}
            - {name: ROOKERY_ENCRYPTION__NEXT__MASTER_KEY_FILE, value: /run/keys/{{ . }}}
            {{- end }}
            {{- if .Values.certManager.enabled }}
            - {name: ROOKERY_TLS__CERTIFICATE, value: /run/tls/$(POD_NAME).crt}
            - {name: ROOKERY_TLS__KEY, value: /run/tls/$(POD_NAME).key}
            {{- else }}
            - {name: ROOKERY_TLS__CERTIFICATE, value: /run/keys/node.crt}
            - {name: ROOKERY_TLS__KEY, value: /run/keys/node.key}
            - {name: ROOKERY_TLS__CA, value: /run/keys/ca.crt}
            {{- end }}
          ports:
            - {name: client, containerPort: 7443}
            - {name: peer, containerPort: 7444}
            - {name: ops, containerPort: 7445}
          # Allows ten minutes for opening a large store.
          startupProbe:
            httpGet: {path: /livez, port: ops}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          # Independent of the other nodes: a restart does not bring back a quorum.
          livenessProbe:
            httpGet: {path: /livez, port: ops}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: ops}
            periodSeconds: 3
            timeoutSeconds: 2
            failureThreshold: 3
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/rookery}
            - {name: config, mountPath: /etc/rookery, readOnly: true}
            # All pods have the same volumes, so the container mounts only its own files. The mount of a folder would
            # become empty when any of the Secrets changes.
            {{- range $files }}
            - {name: keys, mountPath: /run/keys/{{ . }}, subPathExpr: $(POD_NAME).{{ . }}, readOnly: true}
            {{- end }}
            {{- if .Values.certManager.enabled }}
            # The whole volume, because the mount of a subpath never receives a renewed certificate.
            - {name: tls, mountPath: /run/tls, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ .Release.Name | quote }}
        - name: keys
          projected:
            defaultMode: 288 # 0440
            sources:
              {{- range $node := $nodes }}
              - secret:
                  name: {{ $node }}
                  items:
                    {{- range $files }}
                    - {key: {{ quote . }}, path: {{ $node }}.{{ . }}}
                    {{- end }}
              {{- end }}
        {{- if .Values.certManager.enabled }}
        - name: tls
          projected:
            defaultMode: 288 # 0440
            sources:
              {{- range $nodes }}
              - secret:
                  name: {{ . }}-tls
                  items:
                    - {key: tls.crt, path: {{ . }}.crt}
                    - {key: tls.key, path: {{ . }}.key}
              {{- end }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
