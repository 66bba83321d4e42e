# Generates internal/pb: only the messages that a client exchanges. Run `router/sdks generate` after changing them.
version: v2
clean: true
managed:
  enabled: true
  override:
    - {file_option: go_package, value: undb.io/sdk-go/internal/pb}
plugins:
  - local: [go, run, google.golang.org/protobuf/cmd/protoc-gen-go]
    out: internal/pb
    opt: module=undb.io/sdk-go/internal/pb
  # Reflection takes a fifth of the CPU time of a read, so the messages of a session get codecs of their own.
  - local: [go, run, github.com/planetscale/vtprotobuf/cmd/protoc-gen-go-vtproto]
    out: internal/pb
    opt: [module=undb.io/sdk-go/internal/pb, features=marshal+unmarshal+size]
    types: [undb.v1.KvRequests, undb.v1.KvResponses]
inputs:
  - directory: ../../base/proto/proto
    types:
      - undb.v1.Access.Discover
      - undb.v1.Admin.Apply
      - undb.v1.Admin.Get
      - undb.v1.Admin.Delete
      - undb.v1.Tickets.Login
      - undb.v1.Router.Resolve
      - undb.v1.Router.Subscribe
      - undb.v1.Kv.Session
      - undb.v1.Changes.Read
      - undb.v1.ChangeCursor
      - undb.v1.SignedTicket
      - undb.v1.Ticket
