// Checks go-redis against the three nodes whose ports are the arguments.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
)

func expect[T any](command interface{ Result() (T, error) }, wanted string) {
	if got, err := command.Result(); err != nil || fmt.Sprint(got) != wanted {
		log.Fatalf("%v: expected %s", command, wanted)
	}
}

func main() {
	ctx := context.Background()
	connect := func(node int) *redis.Client {
		return redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + os.Args[node]})
	}
	a, b, c := connect(1), connect(2), connect(3)

	expect(a.SetNX(ctx, "go:lock", "a", time.Minute), "true")
	expect(b.SetNX(ctx, "go:lock", "b", time.Minute), "false")
	unlock := redis.NewScript(`if redis.call("GET", KEYS[1]) == ARGV[1] then return redis.call("DEL", KEYS[1]) end return 0`)
	expect(b.HSet(ctx, "go:user", "name", "Ada"), "1")
	expect(c.HGetAll(ctx, "go:user"), "map[name:Ada]")
	expect(b.ZAdd(ctx, "go:scores", redis.Z{Score: 1.5, Member: "ada"}), "1")
	expect(c.ZRangeWithScores(ctx, "go:scores", 0, -1), "[{1.5 ada}]")
	expect(unlock.Run(ctx, b, []string{"go:lock"}, "b"), "0")
	expect(unlock.Run(ctx, c, []string{"go:lock"}, "a"), "1")

	conflict := a.Watch(ctx, func(tx *redis.Tx) error {
		expect(b.Incr(ctx, "go:count"), "1")
		_, err := tx.TxPipelined(ctx, func(pipe redis.Pipeliner) error { return pipe.Set(ctx, "go:count", 9, 0).Err() })
		return err
	}, "go:count")
	if conflict != redis.TxFailedErr {
		log.Fatalf("expected the transaction to fail, got %v", conflict)
	}
	expect(c.Get(ctx, "go:count"), "1")
}
