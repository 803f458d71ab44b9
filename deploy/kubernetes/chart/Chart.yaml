apiVersion: v2
name: mks-operator
description: The operator of my-key-store, a leaderless key-value store
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.30.0-0"
