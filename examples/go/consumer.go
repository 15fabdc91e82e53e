package main

import (
	"cmp"
	"context"
	"errors"
	"log/slog"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// A Message can have any bytes in its strings. An empty string means that it has no such value.
type Message struct {
	ID, Context, Type string
	Payload           []byte // nil is a tombstone
	Position          *int64 // only for position ordering
}

// A Consumer runs Handle once for each message, in the order of its context. Handle must write through tx.
type Consumer struct {
	DB     *pgxpool.Pool // with client_encoding=UTF8, or a retry could get another id
	Name   string
	Handle func(ctx context.Context, tx pgx.Tx, m Message) error
}

const message = `$1, inbox.inbox_text($2), inbox.inbox_text($3), $4, type => inbox.inbox_text($5), "position" => $6`
const take = `SELECT inbox.inbox_take(` + message + `),
	concat(inbox.inbox_text($2)), concat(inbox.inbox_text($3)), concat(inbox.inbox_text($5))`
const fail = `SELECT inbox.inbox_record_failure(` + message + `, error => inbox.inbox_text($7), sqlstate => $8)`
const poll = `SELECT id, concat(context), concat(type), payload, "position" FROM inbox.inbox_poll($1, 1)`

// Process returns nil once the inbox has the message, even if Handle has failed, so acknowledge it then. After an
// error, repeat it before the next message.
func (c Consumer) Process(ctx context.Context, m Message) error {
	args, run := []any{c.Name, []byte(m.ID), []byte(m.Context), m.Payload, []byte(m.Type), m.Position}, false
	err := pgx.BeginFunc(ctx, c.DB, func(tx pgx.Tx) error {
		// Handle gets the strings as the inbox stores them, so that a retry has the same ones.
		if err := tx.QueryRow(ctx, take, args...).Scan(&run, &m.ID, &m.Context, &m.Type); err != nil || !run {
			return err // nil commits, because the take may have stored an early message
		} else if err := c.Handle(ctx, tx, m); err != nil {
			return err
		}
		return tx.QueryRow(ctx, `SELECT inbox.inbox_done()`).Scan(nil)
	})
	// A shutdown is no failure, but a deadline of ctx is: uncounted, a slow message would be repeated for ever.
	if cause, _ := errors.AsType[*pgconn.PgError](err); err != nil && ctx.Err() != context.Canceled {
		slog.Warn("a message has failed", "consumer", c.Name, "id", m.ID) // the error can quote the payload
		args = append(args, []byte(err.Error()), cmp.Or(cause, &pgconn.PgError{}).Code)
		_, err = c.DB.Exec(context.WithoutCancel(ctx), fail, args...)
	}
	return err
}

// Drain processes retries and messages that have waited, until none is due. It then returns pgx.ErrNoRows. Call it
// every second, also after another error. When ctx ends, it finishes its message first.
func (c Consumer) Drain(ctx context.Context) (err error) {
	for m := (Message{}); err == nil; {
		if err = c.DB.QueryRow(ctx, poll, c.Name).Scan(&m.ID, &m.Context, &m.Type, &m.Payload, &m.Position); err == nil {
			err = c.Process(context.WithoutCancel(ctx), m)
		}
	}
	return err
}
