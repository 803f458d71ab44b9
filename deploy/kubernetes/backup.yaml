# A store with daily backups to a volume. It needs the Secret backup-key: see docs/operations/kubernetes.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: backups
spec:
  # Add a storageClassName if the default class can't be mounted on several machines.
  accessModes: [ReadWriteMany]
  resources: {requests: {storage: 50Gi}}
---
apiVersion: cache.andrewdelph.com/v1alpha1
kind: MyKeyStore
metadata:
  name: store
spec:
  size: 3
  backup:
    target:
      volume: {claimName: backups, folder: first}
      keySecret: backup-key
    every: 1d
    at: "03:30"
    keep: 14
