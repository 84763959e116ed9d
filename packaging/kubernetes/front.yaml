# Two fronts for Redis clients, at ramkeep-front:6379 with TLS. See docs/installing.md.
apiVersion: v1
kind: Service
metadata: {name: ramkeep-front}
spec:
  selector: {app: ramkeep-front}
  ports: [{name: redis, port: 6379}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: ramkeep-front}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: ramkeep-front}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: ramkeep-front}
spec:
  replicas: 2
  selector: {matchLabels: {app: ramkeep-front}}
  template:
    metadata: {labels: {app: ramkeep-front}}
    spec:
      # Service links would set variables that Ramkeep takes for its flags.
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: ramkeep-front}}}
      containers:
        - name: front
          image: ramkeep
          imagePullPolicy: IfNotPresent
          args: [resp, "--listen=0.0.0.0:6379", "--http=0.0.0.0:7170"]
          # As a variable, the certificate also serves the commands of `kubectl exec`.
          env: [{name: RAMKEEP_CERTIFICATE, value: /etc/ramkeep}]
          envFrom: [{configMapRef: {name: ramkeep}}]
          ports: [{containerPort: 6379}, {containerPort: 7170}]
          readinessProbe: {httpGet: {path: /readyz/self, port: 7170}, periodSeconds: 2, timeoutSeconds: 5}
          startupProbe: {httpGet: {path: /healthz, port: 7170}, periodSeconds: 2, failureThreshold: 300}
          livenessProbe: {httpGet: {path: /healthz, port: 7170}, timeoutSeconds: 5, failureThreshold: 6}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          resources: {requests: {cpu: 500m, memory: 1536Mi}, limits: {memory: 1536Mi}}
          volumeMounts: [{name: front, mountPath: /etc/ramkeep, readOnly: true}]
      # 288 is the mode 0440.
      volumes: [{name: front, secret: {secretName: ramkeep-front, defaultMode: 288}}]
