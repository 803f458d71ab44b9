# A new store that begins with the latest backup of the store in backup.yaml.
apiVersion: cache.andrewdelph.com/v1alpha1
kind: MyKeyStore
metadata:
  name: store
spec:
  size: 3
  restoreFrom:
    target:
      volume: {claimName: backups, folder: first}
      keySecret: backup-key
    users: true
  backup:
    target:
      # The folder `first` belongs to the cluster that has written it.
      volume: {claimName: backups, folder: second}
      keySecret: backup-key
    every: 1d
    at: "03:30"
    keep: 14
