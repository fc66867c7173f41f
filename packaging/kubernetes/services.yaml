# Service for HTTP and Redis clients. Any node can serve any request.
apiVersion: v1
kind: Service
metadata:
  name: quorate
spec:
  selector:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/component: node
  ports:
    - name: client
      port: 7400
      targetPort: client
    - name: redis
      port: 6379
      targetPort: redis
---
# DNS names for all pods, ready or not: nodes must find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: quorate-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/component: node
  ports:
    - name: peer
      port: 7402
      targetPort: peer
    - name: admin
      port: 7401
      targetPort: admin
    - name: client
      port: 7400
      targetPort: client
    - name: redis
      port: 6379
      targetPort: redis
