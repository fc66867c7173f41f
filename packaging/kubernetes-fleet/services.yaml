# Service for the application's clients. It lists only ready pods.
apiVersion: v1
kind: Service
metadata:
  name: regional-tier
spec:
  selector:
    app.kubernetes.io/name: regional-tier
  ports:
    - name: http
      port: 8000
      targetPort: http
---
# The fleet's seed. It must list every pod, including those that are joining or stopping.
apiVersion: v1
kind: Service
metadata:
  name: regional-tier-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: regional-tier
  ports:
    - name: peer
      port: 7402
      targetPort: peer
