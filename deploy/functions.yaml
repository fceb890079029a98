# Functions on Kubernetes. Build the image with functions.Dockerfile, and put the settings into a secret:
#
#   kubectl create secret generic functions --from-literal=WATERTABLE_ENDPOINT=URL,URL,URL \
#       --from-literal=WATERTABLE_ACCESS_KEY=ID:SECRET --from-literal=WATERTABLE_FUNCTION_KEY=ID:SECRET \
#       --from-literal=WATERTABLE_FUNCTION_SECRET=$(openssl rand -hex 32)
#   kubectl apply -f deploy/functions.yaml
#
# If the nodes have a certificate of their own, mount its authority, and name that file in WATERTABLE_CA.

apiVersion: v1
kind: Service
metadata:
  name: functions
spec:
  selector: {app: functions}
  ports: [{name: calls, port: 9000}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: functions
spec:
  replicas: 2
  selector:
    matchLabels: {app: functions}
  template:
    metadata:
      labels: {app: functions}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The pod's first process then reaps those that handlers leave behind.
      shareProcessNamespace: true
      # Calls under way are finished, and one may take 15 minutes.
      terminationGracePeriodSeconds: 960
      securityContext: {runAsNonRoot: true, runAsUser: 10001}
      containers:
        - name: functions
          image: functions
          args: [template.yaml, "--listen=0.0.0.0:9000", "--advertise=http://functions:9000", --output=json]
          envFrom: [{secretRef: {name: functions}}]
          ports: [{name: calls, containerPort: 9000}]
          # A version whose handlers do not load never becomes ready, so the rollout keeps the one before.
          readinessProbe: {httpGet: {path: /ready, port: calls}}
          livenessProbe: {httpGet: {path: /health, port: calls}}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
