apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "narun.name" . }}
  labels: {{- include "narun.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "narun.name" . }}-nodes
  podManagementPolicy: Parallel
  # A restarted node rejoins the ledger before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "narun.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "narun.labels" . | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      # A Service named `narun` would set NARUN_PORT and similar variables.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "narun.selector" . | nindent 14 }}
      containers:
        - name: narun
          image: "{{ required "set image.repository to the image of narun" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          # Only the first pod may create the cluster.
          command:
            - tini
            - --
            - sh
            - -c
            - 'case $POD in *-0) export NARUN_FOUNDER={{ .Values.founder }} ;; esac; exec narun-node "$@"'
            - sh
          args:
            - --name=$(POD)
            - --advertise=$(POD).{{ include "narun.name" . }}-nodes.{{ .Release.Namespace }}.svc:7470
            - --http=0.0.0.0:7471
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: NARUN_TICKET_FILE, value: /etc/narun/ticket}
          ports:
            - {name: members, containerPort: 7470}
            - {name: https, containerPort: 7471}
            - {name: tunnels, containerPort: 7472}
          # There is no liveness probe, because a restart of the container would stop all instances.
          readinessProbe:
            httpGet: {scheme: HTTPS, port: https, path: /ready}
          securityContext: {{ toJson .Values.securityContext }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/narun}
            - {name: ticket, mountPath: /etc/narun, readOnly: true}
      volumes:
        # The kubelet adds the file to running pods once the Secret exists.
        - name: ticket
          secret: {secretName: {{ include "narun.ticketSecret" . }}, optional: true, defaultMode: 256}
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
