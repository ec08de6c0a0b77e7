# Apply this file by itself. No kustomization lists it, so `kubectl delete --kustomize` keeps the backups.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: quorker-backups
  labels: {app.kubernetes.io/name: quorker-backup}  # a restore deletes the claims of the members by label
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 50Gi}}
