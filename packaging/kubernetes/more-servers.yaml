# Further machines, each with only a server. See docs/installing.md.
apiVersion: v1
kind: Service
metadata: {name: ramkeep-more}
spec:
  clusterIP: None
  # The pods become ready only after they have found each other.
  publishNotReadyAddresses: true
  selector: {app: ramkeep-more}
  ports:
    - {name: server, port: 7110}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: ramkeep-more}
spec:
  serviceName: ramkeep-more
  # Drain a server before you lower this.
  replicas: 0
  ordinals: {start: 1}
  # All pods must start together. With this policy, a rolling update would delete a pod while another is down.
  podManagementPolicy: Parallel
  updateStrategy: {type: OnDelete}
  selector: {matchLabels: {app: ramkeep-more}}
  template:
    metadata: {labels: {app: ramkeep-more}}
    spec:
      # 30 s above the time that a server has to seal its replicas.
      terminationGracePeriodSeconds: 150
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
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchExpressions: [{key: app, operator: In, values: [ramkeep, ramkeep-more]}]}
      containers:
        - name: server
          image: ramkeep
          imagePullPolicy: IfNotPresent
          args:
            - server
            - --listen=0.0.0.0:7110
            - --advertise=$(POD).ramkeep-more.$(NAMESPACE).svc:7110
            - --domain=$(POD)
            - --http=0.0.0.0:7190
            - --certificate=/etc/ramkeep
            - --data=/var/lib/ramkeep/frames
            - --stay-stopped
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          envFrom: [{configMapRef: {name: ramkeep}}]
          ports: [{containerPort: 7110}, {containerPort: 7190}]
          readinessProbe: {httpGet: {path: /readyz/self, port: 7190}, periodSeconds: 2, timeoutSeconds: 5}
          startupProbe: {httpGet: {path: /healthz, port: 7190}, periodSeconds: 2, failureThreshold: 300}
          livenessProbe: {httpGet: {path: /healthz, port: 7190}, timeoutSeconds: 5, failureThreshold: 6}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          # A new server sizes itself for this limit. A CPU limit would stall the server beyond its lease.
          resources: {requests: {cpu: "1", memory: 4Gi}, limits: {memory: 4Gi}}
          volumeMounts:
            - {name: server, mountPath: /etc/ramkeep, readOnly: true}
            - {name: frames, mountPath: /var/lib/ramkeep}
      # 288 is the mode 0440.
      volumes:
        - {name: server, secret: {secretName: ramkeep-server, defaultMode: 288}}
  volumeClaimTemplates:
    - metadata: {name: frames}
      # Keep this at four times the server's memory limit. With less, the server cannot use all of that memory.
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Gi}}}
