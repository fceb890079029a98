// See story.py, two_clusters.py and unanswered.py.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"watertable"
	v1 "watertable/v1"
)

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	ctx, name := context.Background(), "go-"+os.Args[1]
	must(os.Setenv("SSL_CERT_FILE", os.Args[3]))
	options := watertable.Options{AccessKey: os.Args[2]}
	if os.Args[3] != "" {
		options.TLS = &tls.Config{}
	}
	cluster, err := watertable.Connect(options, os.Args[4:]...)
	must(err)
	source, echoes := cluster.Table("source"), cluster.Table("echoes")
	if os.Args[1] == "put" {
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); fmt.Println(lines.Text()) {
			must(echoes.Put(ctx, watertable.Item{"id": watertable.S(lines.Text())}))
		}
		return
	}
	loops := map[string]watertable.Changes{"changes": source.Changes(ctx, time.Time{}), "consume": source.Consume(ctx, name)}
	if os.Args[1] == "unanswered" {
		key, lines := watertable.Item{"id": watertable.S(name)}, make(chan string)
		report := func(call string, err error) {
			if !errors.Is(err, watertable.ErrNoAnswer) {
				panic(err)
			}
			lines <- call + " " + strings.Split(err.Error(), ":")[0]
		}
		go func() { report("put", echoes.Put(ctx, key)) }()
		go func() { _, err := echoes.Get(ctx, key); report("get", err) }()
		for _, call := range []string{"changes", "consume"} {
			call := call
			go loops[call](func(_ *v1.Record, err error) bool { report(call, err); return false })
		}
		for i := 0; i < 4; i++ {
			fmt.Println(<-lines)
		}
		return
	}
	loops[os.Args[1]](func(change *v1.Record, err error) bool {
		must(err)
		n := change.NewImage.Attributes["n"].GetN()
		if strings.HasSuffix(n, "00") {
			must(echoes.Put(ctx, watertable.Item{"id": watertable.S(name), "n": watertable.N(n)}))
			if item, err := echoes.Get(ctx, watertable.Item{"id": watertable.S(name)}); item["n"].GetN() != n {
				panic(fmt.Sprint(item, err))
			}
		}
		fmt.Println(n)
		return true
	})
}
