{{/* Kubernetes appends an ordinal and a hash to the name of a StatefulSet, within 63 characters. */}}
{{- define "narun.name" -}}
{{- (contains "narun" .Release.Name | ternary .Release.Name (printf "%s-narun" .Release.Name)) | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "narun.ticketSecret" -}}
{{- .Values.ticketSecret | default (printf "%s-ticket" (include "narun.name" .)) -}}
{{- end -}}

{{- define "narun.selector" -}}
app.kubernetes.io/name: narun
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "narun.labels" -}}
{{ include "narun.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}
