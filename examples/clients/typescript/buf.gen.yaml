version: v2
inputs:
  - directory: ../../../base/gateway/proto
plugins:
  - local: protoc-gen-es
    out: generated/gateway
    opt: [target=js+dts, import_extension=js]
