# The data exists only in the pods' memory, so a drain of several machines must not evict them all at once.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: regional-tier
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: regional-tier
