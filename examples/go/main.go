// A consumer in Go, without a client. Copy consumer.go, and replace this file's handler and its stand-in for a broker.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

func book(ctx context.Context, tx pgx.Tx, m Message) error {
	_, err := tx.Exec(ctx, `INSERT INTO ledger (message_id, context) VALUES ($1, $2)`, m.ID, m.Context)
	return err
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	config, err := pgxpool.ParseConfig(os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	config.ConnConfig.RuntimeParams["client_encoding"] = "UTF8" // the default is the database's encoding
	db, err := pgxpool.NewWithConfig(ctx, config)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	billing := Consumer{DB: db, Name: "billing", Handle: book}

	var worker sync.WaitGroup
	defer worker.Wait()
	worker.Go(func() {
		for ctx.Err() == nil {
			if err := billing.Drain(ctx); !errors.Is(err, pgx.ErrNoRows) && ctx.Err() == nil {
				slog.Error("cannot process stored messages", "error", err)
			}
			time.Sleep(time.Second)
		}
	})

	for _, id := range []string{"evt-1", "evt-2", "evt-1"} { // your broker
		m := Message{ID: id, Context: "order-4711", Payload: []byte(`{"amount": 10}`)}
		for err := billing.Process(ctx, m); err != nil; err = billing.Process(ctx, m) {
			if ctx.Err() != nil {
				return
			}
			slog.Error("the message will be repeated", "id", id, "error", err)
			time.Sleep(time.Second)
		}
		fmt.Println("acknowledge", id)
	}
}
