# Gives each node a name that survives a restart of its pod. Nodes must reach one another before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "narun.name" . }}-nodes
  labels: {{- include "narun.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "narun.selector" . | nindent 4 }}
  ports:
    - {name: members, port: 7470}
    - {name: tunnels, port: 7472}
---
# The API and the web UI. A session of the web UI belongs to one node.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "narun.name" . }}
  labels: {{- include "narun.labels" . | nindent 4 }}
spec:
  sessionAffinity: ClientIP
  selector: {{- include "narun.selector" . | nindent 4 }}
  ports:
    - {name: https, port: 7471}
