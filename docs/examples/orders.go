// Orders, and a consumer that keeps each customer's total exactly once.
//
//	go run orders.go 127.0.0.1:8000 place
//	go run orders.go 127.0.0.1:8000 count
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand"
	"os"
	"os/signal"
	"time"

	"watertable/client"
)

type order struct {
	ID       string `watertable:"id"`
	Customer string `watertable:"customer"`
	Cents    int    `watertable:"cents"`
}

func place(ctx context.Context, db *client.Client) error {
	orders := db.Table("orders")
	_, err := orders.Describe(ctx)
	if errors.Is(err, client.ErrNotFound) {
		if _, err = db.CreateTable(ctx, "totals", client.NewTable{Key: "customer:S"}); err == nil {
			_, err = db.CreateTable(ctx, "orders", client.NewTable{Key: "id:S", Stream: client.NewImage})
		}
	}
	for placed := 0; placed < 100 && err == nil; placed++ {
		id := fmt.Sprint(time.Now().UnixNano(), "-", placed)
		err = orders.Put(ctx, order{id, []string{"ada", "bo"}[rand.Intn(2)], 1 + rand.Intn(999)})
	}
	return err
}

// addUp returns a transaction, which is committed together with the batch's acknowledgement.
func addUp(_ context.Context, batch *client.Batch) (*client.Transaction, error) {
	spent := map[string]int{}
	for _, change := range batch.Changes {
		var placed order
		if err := change.New.Into(&placed); err != nil {
			return nil, err
		}
		spent[placed.Customer] += placed.Cents
	}
	transaction := new(client.Transaction)
	for customer, cents := range spent {
		with := client.With{Values: client.Item{":cents": cents}}
		transaction.Update("totals", client.Item{"customer": customer}, "ADD spent :cents", with)
	}
	return transaction, nil
}

func count(ctx context.Context, db *client.Client) error {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt)
	defer stop()
	// A transaction has at most 100 actions, so a batch must be smaller.
	how := client.Consume{Credit: 50, Filters: []string{`{"eventName": ["INSERT"]}`}}
	return db.Table("orders").ProcessTransactions(ctx, "totals", client.Process{Consume: how, Workers: 4}, addUp)
}

func main() {
	db, err := client.New(client.Options{}, os.Args[1])
	if err == nil {
		defer db.Close()
		run := map[string]func(context.Context, *client.Client) error{"place": place, "count": count}[os.Args[2]]
		err = run(context.Background(), db)
	}
	if err != nil {
		log.Fatal(err)
	}
}
