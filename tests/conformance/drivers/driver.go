// Drives examples/go/consumer.go, with the line protocol that ../README.md describes.
package main

import (
	"bufio"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

func main() {
	ctx := context.Background()
	db, err := pgxpool.New(ctx, "")
	if err != nil {
		log.Fatal(err)
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if err := obey(ctx, db, strings.Split(lines.Text(), " ")); err != nil {
			fmt.Println("error", strings.ReplaceAll(err.Error(), "\n", " "))
		} else {
			fmt.Println("ok")
		}
	}
}

func obey(ctx context.Context, db *pgxpool.Pool, words []string) error {
	name := text(words[1])
	m := Message{ID: text(words[2]), Context: text(words[3]), Payload: decode(words[4]), Type: text(words[5])}
	if position, err := strconv.ParseInt(text(words[6]), 10, 64); err == nil {
		m.Position = &position
	}
	consumer := Consumer{DB: db, Name: name, Handle: func(ctx context.Context, tx pgx.Tx, m Message) error {
		return handle(ctx, tx, name, m)
	}}
	switch words[0] {
	case "deliver":
		return consumer.Process(ctx, m)
	case "hurry":
		limited, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		return consumer.Process(limited, m)
	case "drain":
		if err := consumer.Drain(ctx); !errors.Is(err, pgx.ErrNoRows) {
			return err
		}
		return nil
	case "autocommit":
		_, err := db.Exec(ctx, `SELECT inbox.inbox_take($1, $2, NULL, NULL)`, name, m.ID)
		return err
	}
	return fmt.Errorf("there is no command %s", words[0])
}

func handle(ctx context.Context, tx pgx.Tx, name string, m Message) error {
	const effect = `SELECT effect($1, $2, nullif($3, ''), $4, nullif($5, ''), $6)`
	var fault string
	if err := tx.QueryRow(ctx, effect, name, m.ID, m.Context, m.Payload, m.Type, m.Position).Scan(&fault); err != nil {
		return fmt.Errorf("the effect has failed: %w", err)
	}
	switch fault {
	case "swallow":
		_, _ = tx.Exec(ctx, `SELECT 1 / 0`)
	case "commit":
		return tx.Commit(ctx)
	case "rollback":
		return tx.Rollback(ctx)
	case "crash":
		os.Exit(1)
	case "raise", "idle":
		return fmt.Errorf("the handler failed € %s \x00", m.Payload)
	}
	return nil
}

func decode(word string) []byte {
	if word == "-" {
		return nil
	}
	bytes, err := hex.DecodeString(word)
	if err != nil {
		log.Fatal(err)
	}
	return bytes
}

func text(word string) string {
	return string(decode(word))
}
