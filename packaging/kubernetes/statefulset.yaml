apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
spec:
  serviceName: quorate-peers
  replicas: 3
  # Start pods in parallel: the first node is not ready until the others have responded.
  podManagementPolicy: Parallel
  # Replace one pod at a time, each when the previous one is ready. Start only while all pods are ready.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      # A pod that you delete returns with the new template, even while another pod holds up the rollout.
      partition: 0
  minReadySeconds: 10
  # Keep volumes when the StatefulSet is deleted or scaled down.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/component: node
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
        app.kubernetes.io/component: node
    spec:
      automountServiceAccountToken: false
      # Service variables such as QUORATE_PORT would look like settings.
      enableServiceLinks: false
      # preStop (5 s) and node.shutdown_timeout (30 s), and some to spare.
      terminationGracePeriodSeconds: 45
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          # Two nodes on one machine would fail together.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: quorate
                  app.kubernetes.io/component: node
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
              app.kubernetes.io/component: node
      containers:
        - name: quorate
          image: quorate
          imagePullPolicy: IfNotPresent
          args: ["server", "--config", "/etc/quorate/quorate.toml"]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: QUORATE_NODE__NAME
              value: $(POD_NAME)
            # A DNS name that outlives the pod's address.
            - name: QUORATE_NODE__ADVERTISE
              value: $(POD_NAME).quorate-peers:7402
            # This name resolves to every pod, so empty pods cannot create a second cluster beside a pod with data.
            - name: QUORATE_NODE__SEEDS
              value: quorate-peers:7402
            # Number of nodes needed for bootstrap. Leave it unchanged when you add pods.
            - name: QUORATE_NODE__BOOTSTRAP_EXPECT
              value: "3"
            # Create this ConfigMap once the cluster runs. From then on, pods with new volumes only join.
            - name: QUORATE_NODE__MEMBERSHIP__CLUSTER_EXISTS
              valueFrom:
                configMapKeyRef:
                  name: quorate-cluster
                  key: exists
                  optional: true
            # For the commands that you run in a pod.
            - name: QUORATE_ENDPOINTS
              value: https://127.0.0.1:7400
            - name: QUORATE_CA_FILE
              value: /run/secrets/quorate/ca.crt
            - name: QUORATE_TOKEN_FILE
              value: /run/secrets/quorate/ops.token
          ports:
            - name: client
              containerPort: 7400
            - name: admin
              containerPort: 7401
            - name: peer
              containerPort: 7402
            - name: redis
              containerPort: 6379
          # Allow ten minutes for crash recovery. Never probe /readyz here or for liveness: a rebuild can take hours,
          # and the kubelet would kill it. Nor probe the Redis port, which a drained node closes.
          startupProbe:
            httpGet:
              path: /livez
              port: admin
              scheme: HTTPS
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet:
              path: /livez
              port: admin
              scheme: HTTPS
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A pod is ready when its peers count it and its replicas are complete, so rollouts and evictions wait for a
          # rebuild. Readiness needs no quorum: an isolated node still serves the requests it can. With `strict`, a pod
          # whose disk is full uses up the disruption budget too, unless no other pod could take its clients.
          readinessProbe:
            httpGet:
              path: /readyz?strict=true
              port: admin
              scheme: HTTPS
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 5
          lifecycle:
            preStop:
              # Wait for the services to drop this pod. SIGTERM then drains in-flight requests.
              exec:
                command: ["sleep", "5"]
          resources:
            requests:
              cpu: 500m
              memory: 2Gi
            limits:
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: data
              mountPath: /var/lib/quorate
            # For the temporary files of `quorate backup restore` and `quorate import`.
            - name: tmp
              mountPath: /tmp
            - name: config
              mountPath: /etc/quorate
              readOnly: true
            - name: secrets
              mountPath: /run/secrets/quorate
              readOnly: true
      volumes:
        - name: tmp
          emptyDir: {}
        - name: config
          configMap:
            name: quorate-config
        - name: secrets
          secret:
            secretName: quorate-credentials
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
        labels:
          app.kubernetes.io/name: quorate
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 10Gi
