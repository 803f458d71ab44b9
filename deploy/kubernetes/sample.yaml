apiVersion: cache.andrewdelph.com/v1alpha1
kind: MyKeyStore
metadata:
  name: store
spec:
  size: 5
  image: localhost/mks:0.5.0
