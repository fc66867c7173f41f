# Peer traffic is authenticated but not encrypted, so only Quorate pods may reach the peer port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quorate
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/component: node
  policyTypes: ["Ingress"]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
              app.kubernetes.io/component: node
      ports:
        - port: peer
        # For commands that an operator runs in a pod.
        - port: client
        - port: redis
    # The client and Redis ports have no authentication. Pods in other namespaces also need the label on their
    # namespace.
    - from:
        - podSelector:
            matchLabels:
              quorate-client: "true"
        - namespaceSelector:
            matchLabels:
              quorate-client: "true"
          podSelector:
            matchLabels:
              quorate-client: "true"
      ports:
        - port: client
        - port: redis
    # The admin port is protected by the admin token.
    - ports:
        - port: admin
