// Prints the names of the tables, through a generated stub. Arguments: the access key, the authority's file, the address.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"strings"

	"watertable"
	v1 "watertable/v1"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	authorities := x509.NewCertPool()
	authorities.AppendCertsFromPEM(must(os.ReadFile(os.Args[2])))
	options := watertable.Options{AccessKey: os.Args[1], TLS: &tls.Config{RootCAs: authorities}}
	cluster := must(watertable.Connect(options, os.Args[3]))
	defer cluster.Close()
	listed := must(v1.NewTablesClient(cluster.Conn()).ListTables(context.Background(), &v1.ListTablesRequest{}))
	fmt.Println(strings.Join(listed.TableNames, " "))
}
