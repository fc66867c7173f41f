apiVersion: apps/v1
kind: Deployment
metadata:
  name: regional-tier
spec:
  # At least three: a new fleet waits for that many, and a smaller one cannot lose a member without closing its stores.
  replicas: 3
  # Stop an old pod only when a new one is ready, which means that it has its share of the data.
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      app.kubernetes.io/name: regional-tier
  template:
    metadata:
      labels:
        app.kubernetes.io/name: regional-tier
    spec:
      automountServiceAccountToken: false
      # preStop (5 s), requests in flight (5 s), the hand-over (30 s), and some to spare. A pod that is killed sooner
      # counts as crashed.
      terminationGracePeriodSeconds: 45
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      # Pods on one machine crash together. Unlike anti-affinity, this leaves room for a surge or a scale-out.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: regional-tier
      containers:
        - name: regional-tier
          image: regional-tier
          imagePullPolicy: IfNotPresent
          command: ["regional_tier"]
          env:
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            # The address that the headless service lists. In an IPv6-only cluster, use "[$(POD_IP)]:7402" here and
            # "[::]:8000" below.
            - name: TIER_PEER
              value: $(POD_IP):7402
            - name: TIER_HTTP
              value: 0.0.0.0:8000
            # With several regions, list the headless service of each.
            - name: TIER_SEEDS
              value: regional-tier-peers:7402
            - name: TIER_REGION
              value: eu
            # Puts a key's replicas on different machines, so that the loss of one machine loses no write.
            - name: TIER_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            - name: TIER_SECRET
              valueFrom:
                secretKeyRef:
                  name: regional-tier
                  key: cluster-secret
          ports:
            - name: http
              containerPort: 8000
            - name: peer
              containerPort: 7402
          # Never probe /readyz for liveness: a restart discards the pod's data, and a joining pod is not ready.
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            preStop:
              # Wait for the service to drop this pod. SIGTERM then ends its requests and starts the hand-over.
              exec:
                command: ["sleep", "5"]
          # Twice the memory budget that the example gives its node.
          resources:
            requests:
              cpu: 250m
              memory: 512Mi
            limits:
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
