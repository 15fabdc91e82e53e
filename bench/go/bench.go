// Runs examples/go/consumer.go with the handler of the guides, or with the argument "by-hand" a hand-written inbox. The
// example has no Kafka loop, so both make up the records that ../src/topic.rs would send.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

const lanes, keys, products = 16, 10_000, 100_000

func reserve(ctx context.Context, tx pgx.Tx, m Message) error {
	var item struct{ Sku int32 }
	if err := json.Unmarshal(m.Payload, &item); err != nil {
		return err
	}
	if _, err := tx.Exec(ctx, `UPDATE stock SET available = available - 1 WHERE sku = $1`, item.Sku); err != nil {
		return err
	}
	_, err := tx.Exec(ctx, `INSERT INTO reservation (sku, message_id, order_id) VALUES ($1, $2, $3)`, item.Sku, m.ID, m.Context)
	return err
}

func byHand(db *pgxpool.Pool) func(context.Context, Message) error {
	return func(ctx context.Context, m Message) error {
		return pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
			claim, err := tx.Exec(ctx, `INSERT INTO seen VALUES ('orders', $1) ON CONFLICT DO NOTHING`, m.ID)
			if err != nil || claim.RowsAffected() == 0 {
				return err
			}
			return reserve(ctx, tx, m)
		})
	}
}

// Each lane has keys of its own, which keeps their order.
func runLane(lane, size int, process func(context.Context, Message) error) {
	counts, payload := make([]int, keys/lanes), bytes.Repeat([]byte(" "), size)
	for {
		key := rand.N(len(counts))
		counts[key]++
		copy(payload, fmt.Sprintf(`{"sku": %6d}`, rand.N(products)))
		check(process(context.Background(), Message{
			ID:      fmt.Sprintf("%016x/%d", rand.Uint64(), counts[key]),
			Context: fmt.Sprintf("order-%d", key*lanes+lane),
			Payload: payload,
		}))
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	size, err := strconv.Atoi(os.Getenv("PAYLOAD_BYTES"))
	check(err)
	db, err := pgxpool.New(context.Background(), fmt.Sprintf("%s?pool_max_conns=%d", os.Getenv("DATABASE_URL"), lanes))
	check(err)
	process := Consumer{DB: db, Name: "orders", Handle: reserve}.Process
	if slices.Contains(os.Args, "by-hand") {
		process = byHand(db)
	}
	for lane := range lanes {
		go runLane(lane, size, process)
	}
	select {}
}
