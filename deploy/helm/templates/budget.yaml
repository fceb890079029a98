# A partition has three replicas, however many nodes there are.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "labels" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "labels" . }}
