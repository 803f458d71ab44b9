{{- if dig "enabled" true (.Values.crds | default dict) }}
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: mykeystores.cache.andrewdelph.com
  # Deleting the CRD would stop all stores.
  annotations: {helm.sh/resource-policy: keep}
spec:
  group: cache.andrewdelph.com
  scope: Namespaced
  names: {kind: MyKeyStore, plural: mykeystores, singular: mykeystore, shortNames: [mks]}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
        scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size, labelSelectorPath: .status.selector}
      additionalPrinterColumns:
        - {name: Size, type: integer, jsonPath: .spec.size}
        - {name: Ready, type: integer, jsonPath: .status.ready}
        - {name: Phase, type: string, jsonPath: .status.phase}
        - {name: Backup, type: date, jsonPath: .status.backup.lastTime}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        - {name: Image, type: string, jsonPath: .status.image, priority: 1}
        - {name: Message, type: string, jsonPath: .status.message, priority: 1}
      schema:
        openAPIV3Schema:
          description: A cluster of my-key-store.
          type: object
          required: [spec]
          x-kubernetes-validations:
            - rule: self.metadata.name.matches('^[a-z][a-z0-9-]{0,39}$') && !self.metadata.name.matches('-[0-9]+$')
              message: >-
                a name has up to 40 letters, digits and hyphens, and begins with a letter. It must not end like store-1,
                because that is the name of a node
          properties:
            spec:
              type: object
              required: [size]
              x-kubernetes-validations:
                - rule: >-
                    !has(self.backup) || !has(self.restoreFrom) || !(
                    has(self.backup.target.volume) && has(self.restoreFrom.target.volume) &&
                    self.backup.target.volume.claimName == self.restoreFrom.target.volume.claimName &&
                    self.backup.target.volume.folder == self.restoreFrom.target.volume.folder ||
                    has(self.backup.target.s3) && has(self.restoreFrom.target.s3) &&
                    self.backup.target.s3.url == self.restoreFrom.target.s3.url &&
                    (has(self.backup.target.s3.endpoint) && has(self.restoreFrom.target.s3.endpoint) ?
                    self.backup.target.s3.endpoint == self.restoreFrom.target.s3.endpoint :
                    has(self.backup.target.s3.endpoint) == has(self.restoreFrom.target.s3.endpoint)))
                  message: >-
                    a repository belongs to one cluster, and a restored store is a new one. Give backup.target another
                    folder or prefix than restoreFrom.target
              properties:
                size:
                  description: The number of nodes. A new store keeps one copy of each key per node, three at most.
                  type: integer
                  format: int32
                  minimum: 1
                  maximum: 1000
                image:
                  description: The image of mks. Without it, a store keeps the image that it has, or gets the operator's default.
                  type: string
                  minLength: 1
                storage:
                  description: The volume of each node.
                  type: object
                  default: {}
                  properties:
                    size:
                      description: Volumes grow if their class allows it, and never shrink.
                      type: string
                      maxLength: 20
                      default: 10Gi
                      x-kubernetes-validations:
                        - rule: isQuantity(self) && !quantity(self).isLessThan(quantity('2Gi'))
                          message: use a size such as 10Gi, and 2Gi at least. A node keeps 768Mi free
                        - rule: "!isQuantity(self) || !quantity(self).isLessThan(quantity(oldSelf))"
                          message: volumes can't shrink
                    className:
                      description: The StorageClass of new volumes.
                      type: string
                security:
                  description: >-
                    Managed: TLS and users, and the operator issues and renews certificates. External: both, and you
                    provide the Secrets with certificates. None: every pod may read and delete all data.
                  type: string
                  enum: [None, Managed, External]
                  default: Managed
                  x-kubernetes-validations:
                    - rule: self == oldSelf || self != 'None' && oldSelf != 'None'
                      message: >-
                        TLS can't be turned on or off. Write `security: None` for a store that has none. To change it,
                        restore a backup into a new store
                    - rule: self == oldSelf || self == 'None' || oldSelf != 'External'
                      message: a store can't change to a new CA in one step
                config:
                  description: Settings of the nodes by section, as `mks config example` prints them.
                  type: object
                  additionalProperties:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                resources:
                  description: Requests and limits of each node. A node sizes its caches for the memory limit.
                  type: object
                  properties:
                    requests: &quantities
                      type: object
                      additionalProperties:
                        x-kubernetes-int-or-string: true
                        pattern: '^[0-9.]+([KMGTP]i|[mkMGTP])?$'
                    limits: *quantities
                podTemplate:
                  description: An overlay for the template of each pod. The container is mks.
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                restartedAt:
                  description: Any change of this text restarts the nodes, one at a time.
                  type: string
                lost:
                  description: Numbers of nodes that will not come back. New nodes replace them once they are down.
                  type: array
                  items: {type: integer, format: int32, minimum: 1}
                paused:
                  description: The operator changes nothing, and the nodes keep serving.
                  type: boolean
                suspended:
                  description: All nodes stop, and their volumes stay.
                  type: boolean
                backup:
                  description: Backups on a schedule. A change of the target restarts the nodes, one at a time.
                  type: object
                  required: [target]
                  # A store that an earlier schema has accepted may keep its values.
                  x-kubernetes-validations:
                    - rule: >-
                        !has(self.at) || self.every.endsWith('d') ||
                        86400 % duration(self.every).getSeconds() == 0 || duration(self.every).getSeconds() % 86400 == 0 ||
                        oldSelf.hasValue() && has(oldSelf.value().at) && oldSelf.value().every == self.every
                      optionalOldSelf: true
                      message: >-
                        with this period, backups would begin at other times each day. Leave out `at`, or use whole days
                        or a part of a day, such as 6h
                    - rule: >-
                        !self.every.endsWith('d') || int(self.every.replace('d', '')) <= 366 ||
                        oldSelf.hasValue() && oldSelf.value().every == self.every
                      optionalOldSelf: true
                      message: "`every` is 366d at most"
                  properties:
                    target: &target
                      description: Where the repository is. It belongs to the cluster that has written its first backup.
                      type: object
                      x-kubernetes-validations:
                        - rule: has(self.s3) != has(self.volume)
                          message: set either s3 or volume
                        - rule: has(self.keySecret) != (has(self.plain) && self.plain)
                          message: set either keySecret, or plain for backups without encryption
                      properties:
                        s3:
                          type: object
                          required: [url]
                          x-kubernetes-validations:
                            - rule: has(self.credentialsSecret) != (has(self.instanceRole) && self.instanceRole)
                              message: set either credentialsSecret or instanceRole
                            - rule: >-
                                has(self.credentialsSecret) || !has(self.sessionToken) || !self.sessionToken ||
                                oldSelf.hasValue() && oldSelf.value() == self
                              optionalOldSelf: true
                              message: sessionToken needs credentialsSecret; remove it if you use instanceRole
                          properties:
                            url:
                              description: s3://bucket/prefix, without a slash at the end.
                              type: string
                              maxLength: 500
                              pattern: '^s3://[\w.-]+(/[\w.=+@-]+)*$'
                            endpoint:
                              description: The address of the S3 server, such as https://s3.example.org. The default is AWS.
                              type: string
                              maxLength: 500
                              pattern: '^https?://[^\s@?]+$'
                            region: {type: string, pattern: '^[\w-]+$'}
                            credentialsSecret:
                              description: A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
                              type: string
                              pattern: &name '^[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?$'
                            sessionToken: {type: boolean, description: credentialsSecret has AWS_SESSION_TOKEN too.}
                            instanceRole: {type: boolean, description: Use the cloud role of the pod.}
                            caSecret: {type: string, pattern: *name, description: A Secret with the server's CA in ca.crt.}
                            allowHttp: {type: boolean, description: Allow an endpoint without TLS.}
                            virtualHosted: {type: boolean, description: Put the bucket into the host name.}
                        volume:
                          type: object
                          required: [claimName, folder]
                          properties:
                            claimName:
                              description: A PersistentVolumeClaim that all pods can mount at the same time.
                              type: string
                              maxLength: 253
                              pattern: *name
                            folder:
                              description: The folder of the repository on that volume.
                              type: string
                              maxLength: 500
                              pattern: '^\w[\w.-]*(/\w[\w.-]*)*$'
                        keySecret:
                          description: Your own Secret with the encryption key in backup.key. Without it, no backup can be read.
                          type: string
                          pattern: *name
                        plain: {type: boolean, description: Backups are not encrypted.}
                    every:
                      description: The period, such as 30m, 6h or 7d.
                      type: string
                      maxLength: 4
                      pattern: '^[1-9][0-9]{0,2}[smhd]$'
                      default: 1d
                    at:
                      description: A time of day in UTC at which a backup is due, such as "03:30". The default is midnight.
                      type: string
                      pattern: '^([01][0-9]|2[0-3]):[0-5][0-9]$'
                    keep:
                      description: How many of the newest scheduled backups stay. 0 keeps all, unless keepByAge is set.
                      type: integer
                      format: int32
                      minimum: 0
                      default: 14
                    keepByAge:
                      description: For how many hours, days, weeks and months the last backup stays too.
                      type: object
                      properties:
                        hourly: {type: integer, format: int32, minimum: 0}
                        daily: {type: integer, format: int32, minimum: 0}
                        weekly: {type: integer, format: int32, minimum: 0}
                        monthly: {type: integer, format: int32, minimum: 0}
                restoreFrom:
                  description: The backup that a new store begins with. A store whose volumes were in use ignores it.
                  type: object
                  required: [target]
                  properties:
                    target: *target
                    backup:
                      description: The name of the backup.
                      type: string
                      pattern: '^[a-z0-9_-][a-z0-9._-]*$'
                      default: latest
                    users: {type: boolean, description: Add the users and roles of the backup too.}
            status:
              type: object
              properties:
                observedGeneration: {type: integer, format: int64}
                phase: {type: string}
                message: {type: string}
                cluster: {type: string, description: The id of the cluster.}
                image: {type: string}
                nodes: {type: array, items: {type: integer}, description: The numbers of the nodes.}
                size: {type: integer}
                ready: {type: integer}
                selector: {type: string}
                backup:
                  type: object
                  properties:
                    last: {type: string, description: The name of the latest scheduled backup.}
                    lastTime: {type: string, format: date-time, description: When that backup began.}
                    failure: {type: string, description: Why the latest attempt failed.}
                restore: {type: string, description: "Pending, Done or Cancelled, if the store began with restoreFrom."}
                conditions:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status, reason, message, lastTransitionTime]
                    properties:
                      type: {type: string}
                      status: {type: string}
                      reason: {type: string}
                      message: {type: string}
                      lastTransitionTime: {type: string, format: date-time}
                      observedGeneration: {type: integer, format: int64}
{{- end }}
