# `npm run generate` writes src/generated from the .proto files of the repository.
version: v2
clean: true
inputs:
  - directory: ../../proto
    types:
      - mks.v1.Kv
      - mks.v1.Admin.AlterKeyspace
      - mks.v1.Admin.CreateKeyspace
      - mks.v1.Admin.DropKeyspace
      - mks.v1.Admin.Identity
      - mks.v1.Admin.InstallPlugin
      - mks.v1.Admin.ListKeyspaces
      - mks.v1.Admin.ListPlugins
      - mks.v1.Admin.Members
      - mks.v1.Admin.RemovePlugin
      - mks.v1.Admin.Ring
plugins:
  - local: protoc-gen-ts_proto
    out: src/generated
    opt:
      - comments=false
      - env=node
      - forceLong=bigint
      - importSuffix=.js
      - outputJsonMethods=false
      - outputServices=none
      - useExactTypes=false
