# Archives the changes of one bucket (docs/guides/point-in-time.md). Replace `orders` with its name, or `--bucket=orders`
# with `--all-buckets`. Create the secret quorate-backup as ../kubernetes-backup/cronjob.yaml shows, and run:
#
#   kubectl -n quorate apply -k packaging/kubernetes-archive
apiVersion: apps/v1
kind: Deployment
metadata:
  name: quorate-follow-orders
spec:
  # Two followers may overlap during an update.
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/component: follow-orders
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
        app.kubernetes.io/component: follow-orders
        quorate-client: "true"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: follow
          image: quorate
          imagePullPolicy: IfNotPresent
          command: ["quorate", "backup", "follow", "$(BACKUP_URL)"]
          args: ["--bucket=orders", "--keep=7d", "--metrics-listen=0.0.0.0:7409"]
          envFrom:
            - secretRef:
                name: quorate-backup
          env:
            - name: QUORATE_ENDPOINTS
              value: quorate-0.quorate-peers:7400,quorate-1.quorate-peers:7400,quorate-2.quorate-peers:7400
            - name: QUORATE_CA_FILE
              value: /run/secrets/quorate/ca.crt
            - name: QUORATE_TOKEN_FILE
              value: /run/secrets/quorate/app.token
          ports:
            - name: metrics
              containerPort: 7409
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
          volumeMounts:
            - name: credentials
              mountPath: /run/secrets/quorate
              readOnly: true
      volumes:
        - name: credentials
          secret:
            secretName: quorate-credentials
            defaultMode: 0440
            items:
              - { key: ca.crt, path: ca.crt }
              - { key: app.token, path: app.token }
