# Every port needs credentials. This policy also limits which pods can reach them.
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
    # Pods in other namespaces also need the label on their namespace.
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
    # For probes, Prometheus and operators.
    - ports:
        - port: admin
