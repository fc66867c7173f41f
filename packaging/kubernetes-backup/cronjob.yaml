# Creates a backup each night and keeps seven (docs/guides/backup.md). Create its secret first:
#
#   kubectl -n quorate create secret generic quorate-backup --from-literal=BACKUP_URL=s3://backups/shop \
#     --from-literal=AWS_REGION=... --from-literal=AWS_ACCESS_KEY_ID=... --from-literal=AWS_SECRET_ACCESS_KEY=...
#   kubectl -n quorate apply -k packaging/kubernetes-backup
apiVersion: batch/v1
kind: CronJob
metadata:
  name: quorate-backup
spec:
  schedule: "0 2 * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A retry uploads only what is still missing.
      backoffLimit: 3
      template:
        metadata:
          labels:
            app.kubernetes.io/name: quorate
            app.kubernetes.io/component: backup
            # The files come through the client port.
            quorate-client: "true"
        spec:
          restartPolicy: Never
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
            - name: backup
              image: quorate
              imagePullPolicy: IfNotPresent
              command:
                - sh
                - -c
                # The shell must pass SIGTERM on, so that `create` removes its snapshot from the members.
                - |
                  trap 'kill -TERM $!; wait; exit 143' TERM
                  quorate backup create "$BACKUP_URL" &
                  wait $! && exec quorate backup prune "$BACKUP_URL" --keep 7
              envFrom:
                - secretRef:
                    name: quorate-backup
              env:
                # Not the service, because the command polls the node that takes the snapshot.
                - name: QUORATE_ENDPOINTS
                  value: quorate-0.quorate-peers:7400,quorate-1.quorate-peers:7400,quorate-2.quorate-peers:7400
                - name: QUORATE_CA_FILE
                  value: /run/secrets/quorate/ca.crt
                - name: QUORATE_TOKEN_FILE
                  value: /run/secrets/quorate/ops.token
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
                # For a job that verifies or restores.
                - name: tmp
                  mountPath: /tmp
                - name: credentials
                  mountPath: /run/secrets/quorate
                  readOnly: true
          volumes:
            - name: tmp
              emptyDir: {}
            - name: credentials
              secret:
                secretName: quorate-credentials
                defaultMode: 0440
                items:
                  - { key: ca.crt, path: ca.crt }
                  - { key: ops.token, path: ops.token }
