# Three Redis servers that know nothing of each other. Only permitd may talk to them.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: permitd-redis
  labels: {app: permitd-redis}
spec:
  serviceName: permitd-redis
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: permitd-redis}
  template:
    metadata:
      labels: {app: permitd-redis}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        fsGroup: 999
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints: # no two on one machine, as long as there are three
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          # A tainted machine, such as the control plane, would count as empty, and allow each worker only one pod.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: permitd-redis}
      containers:
        - name: redis
          image: redis:7.4
          # maxmemory is under half of the limit below: a node that is refilled has two copies for a moment
          args: [redis-server, --appendonly, "yes", --appendfsync, always, --maxmemory, 400mb, --maxmemory-policy, noeviction]
          ports:
            - {name: redis, containerPort: 6379}
          # A rollout or a drain stops the next node when this one is ready. That is 40 s after it has loaded its data: DNS may give
          # permitd the pod's old address for 30 s, and then the node has to catch up. minReadySeconds would not hold up a drain.
          readinessProbe:
            exec:
              command: [sh, -c, "redis-cli ping | grep -qx PONG"]
            periodSeconds: 5
            timeoutSeconds: 5
            successThreshold: 9
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
---
apiVersion: v1
kind: Service
metadata:
  name: permitd-redis
  labels: {app: permitd-redis}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # permitd looks for itself who answers
  selector: {app: permitd-redis}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: permitd-redis
  labels: {app: permitd-redis}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: permitd-redis}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: permitd-redis
  labels: {app: permitd-redis}
spec:
  podSelector:
    matchLabels: {app: permitd-redis}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: permitd}
      ports:
        - port: redis
