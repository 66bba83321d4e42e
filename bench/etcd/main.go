// Command etcd is the etcd server at the version that go.mod names. undb-bench builds it as a peer, because the packages of
// distributions are several releases behind.
package main

import (
	"os"

	"go.etcd.io/etcd/server/v3/etcdmain"
)

func main() {
	etcdmain.Main(os.Args)
}
