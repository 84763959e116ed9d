# Three machines, each with a coordinator and a server. See docs/installing.md.
apiVersion: v1
kind: ConfigMap
metadata: {name: ramkeep}
data:
  RAMKEEP_COORDINATORS: ramkeep-1.ramkeep:7100,ramkeep-2.ramkeep:7100,ramkeep-3.ramkeep:7100
---
apiVersion: v1
kind: Service
metadata: {name: ramkeep}
spec:
  clusterIP: None
  # The pods become ready only after they have found each other.
  publishNotReadyAddresses: true
  selector: {app: ramkeep}
  ports:
    - {name: coordinator, port: 7100}
    - {name: server, port: 7110}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: ramkeep}
spec:
  maxUnavailable: 1
  selector: {matchExpressions: [{key: app, operator: In, values: [ramkeep, ramkeep-more]}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: ramkeep}
spec:
  serviceName: ramkeep
  # The group of coordinators cannot grow. For further servers, see more-servers.yaml.
  replicas: 3
  ordinals: {start: 1}
  # All pods must start together. With this policy, a rolling update would delete a pod while another is down.
  podManagementPolicy: Parallel
  updateStrategy: {type: OnDelete}
  selector: {matchLabels: {app: ramkeep}}
  template:
    metadata: {labels: {app: ramkeep}}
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
        - name: coordinator
          image: ramkeep
          imagePullPolicy: IfNotPresent
          args:
            - coordinator
            - --id=$(INDEX)
            - --listen=0.0.0.0:7100
            # Clients are sent to these names, so they must resolve in every namespace.
            - --peers=1=ramkeep-1.ramkeep.$(NAMESPACE).svc:7100,2=ramkeep-2.ramkeep.$(NAMESPACE).svc:7100,3=ramkeep-3.ramkeep.$(NAMESPACE).svc:7100
            - --http=0.0.0.0:7180
            - --certificate=/etc/ramkeep
            - --data=/var/lib/ramkeep/journal
            # It suits the servers' memory limit, which this container cannot see. Choose it by docs/sizing.md.
            - --segment-size=2MiB
            # Kubernetes restarts a container that exits, which would undo `ramkeep shutdown`.
            - --stay-stopped
          env:
            - {name: INDEX, valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          envFrom:
            - configMapRef: {name: ramkeep}
            - configMapRef: {name: ramkeep-first-start, optional: true}
          ports: [{containerPort: 7100}, {containerPort: 7180}]
          readinessProbe: {httpGet: {path: /readyz/self, port: 7180}, periodSeconds: 2, timeoutSeconds: 5}
          startupProbe: {httpGet: {path: /healthz, port: 7180}, periodSeconds: 2, failureThreshold: 300}
          livenessProbe: {httpGet: {path: /healthz, port: 7180}, timeoutSeconds: 5, failureThreshold: 6}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          resources: {requests: {cpu: 100m, memory: 448Mi}}
          volumeMounts:
            - {name: coordinator, mountPath: /etc/ramkeep, readOnly: true}
            - {name: journal, mountPath: /var/lib/ramkeep}
        - name: server
          image: ramkeep
          imagePullPolicy: IfNotPresent
          args:
            - server
            - --listen=0.0.0.0:7110
            - --advertise=$(POD).ramkeep.$(NAMESPACE).svc:7110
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
        - {name: coordinator, secret: {secretName: ramkeep-coordinator, defaultMode: 288}}
        - {name: server, secret: {secretName: ramkeep-server, defaultMode: 288}}
  volumeClaimTemplates:
    - metadata: {name: journal}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
    - metadata: {name: frames}
      # Keep this at four times the server's memory limit. With less, the server cannot use all of that memory.
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Gi}}}
