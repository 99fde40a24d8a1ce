# The ledger needs a majority of its voters.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "narun.name" . }}
  labels: {{- include "narun.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "narun.selector" . | nindent 6 }}
