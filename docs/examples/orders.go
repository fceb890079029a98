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

func count(ctx context.Context, db *client.Client) error {
	// A transaction has at most 100 actions, so a batch must be smaller.
	how := client.Consume{Transactions: true, Credit: 50, Filters: []string{`{"eventName": ["INSERT"]}`}}
	consumer, err := db.Table("orders").Consume(ctx, "totals", how)
	if err != nil {
		return err
	}
	defer consumer.Close()
	for {
		batch, err := consumer.Next()
		if err != nil {
			return err
		}
		spent := map[string]int{}
		for _, change := range batch.Changes {
			var placed order
			if err := change.New.Into(&placed); err != nil {
				return err
			}
			spent[placed.Customer] += placed.Cents
		}
		transaction := new(client.Transaction).Acknowledge(batch)
		for customer, cents := range spent {
			with := client.With{Values: client.Item{":cents": cents}}
			transaction.Update("totals", client.Item{"customer": customer}, "ADD spent :cents", with)
		}
		if err := db.Commit(ctx, transaction); err == nil {
			fmt.Println("counted", len(batch.Changes), "orders")
		} else if !errors.Is(err, client.ErrDuplicate) {
			return err
		}
	}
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
