// Drives a node's Redis port with go-redis, over RESP2 and RESP3: goredis ADDRESS.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"reflect"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

var ctx = context.Background()

func expect[T any](cmd interface {
	Result() (T, error)
	Name() string
}, want T) {
	if got, err := cmd.Result(); err != nil || !reflect.DeepEqual(got, want) {
		log.Fatalf("%s: got %.100v, %v; want %.100v", cmd.Name(), got, err, want)
	}
}

func must(ok bool, what string, got ...any) {
	if !ok {
		log.Fatal(what, ": ", got)
	}
}

func values(c *redis.Client, p string) {
	large := strings.Repeat("0123456789", 60000)

	expect(c.Ping(ctx), "PONG")
	must(c.Get(ctx, p+"a").Err() == redis.Nil, "a miss")
	expect(c.SetNX(ctx, p+"a", "one", 0), true)
	expect(c.SetNX(ctx, p+"a", "two", time.Hour), false)
	expect(c.SetXX(ctx, p+"a", large, time.Hour+time.Millisecond), true)
	expect(c.Get(ctx, p+"a"), large)
	expect(c.GetRange(ctx, p+"a", -3, -1), "789")
	expect(c.StrLen(ctx, p+"a"), int64(len(large)))
	ttl, err := c.PTTL(ctx, p+"a").Result()
	must(err == nil && ttl > 30*time.Minute && ttl < time.Hour+2*time.Second, "pttl", ttl, err)
	expect(c.Persist(ctx, p+"a"), true)
	expect(c.TTL(ctx, p+"a"), time.Duration(-1))
	expect(c.Expire(ctx, p+"a", time.Hour), true)
	expect(c.MSet(ctx, p+"b", "2", p+"c", ""), "OK")
	expect(c.MGet(ctx, p+"b", p+"none", p+"c"), []any{"2", nil, ""})
	expect(c.Exists(ctx, p+"a", p+"none"), int64(1))
	expect(c.Unlink(ctx, p+"a", p+"b", p+"c", p+"none"), int64(3))
}

func batches(c *redis.Client, p string) {
	const count = 300
	pipe := c.Pipeline()
	gets := make([]*redis.StringCmd, count)
	for i := range gets {
		pipe.Set(ctx, fmt.Sprint(p, i), i, 0)
		gets[i] = pipe.Get(ctx, fmt.Sprint(p, i))
	}
	_, err := pipe.Exec(ctx)
	must(err == nil, "pipeline", err)
	for i, get := range gets {
		expect(get, fmt.Sprint(i))
	}
	found := 0
	keys := c.Scan(ctx, 0, p+"*", 70).Iterator()
	for keys.Next(ctx) {
		found++
	}
	must(keys.Err() == nil && found == count, "scan", found, keys.Err())

	tx := c.TxPipeline()
	tx.Set(ctx, p+"tx", "1", 0)
	tx.Expire(ctx, p+"tx", time.Hour)
	sum := tx.IncrBy(ctx, p+"tx", 2)
	_, err = tx.Exec(ctx)
	must(err == nil, "transaction", err)
	expect(sum, int64(3))
	expect(c.Set(ctx, p+"tx", "0.5", redis.KeepTTL), "OK")
	expect(c.IncrByFloat(ctx, p+"tx", 1), 1.5)
	expect(c.ExpireNX(ctx, p+"tx", time.Hour), false)
	expect(c.GetEx(ctx, p+"tx", 0), "1.5")
	expect(c.FlushDB(ctx), "OK")
	expect(c.Keys(ctx, "*"), []string{})
	commands, err := c.Command(ctx).Result()
	must(err == nil && commands["mset"].StepCount == 2, "command", err)
}

func watch(c *redis.Client, key string) {
	for _, want := range []error{nil, redis.TxFailedErr} {
		err := c.Watch(ctx, func(tx *redis.Tx) error {
			if want != nil {
				expect(c.Incr(ctx, key), 2)
			}
			_, err := tx.TxPipelined(ctx, func(p redis.Pipeliner) error { return p.Set(ctx, key, 1, 0).Err() })
			return err
		}, key)
		must(err == want, "watch")
	}
	expect(c.GetDel(ctx, key), "2")
}

func main() {
	for _, protocol := range []int{2, 3} {
		c := redis.NewClient(&redis.Options{Addr: os.Args[1], Protocol: protocol, ClientName: "test", DB: 7,
			MaxRetries: -1, DialTimeout: time.Minute, ReadTimeout: time.Minute, WriteTimeout: time.Minute})
		prefix := fmt.Sprintf("go%d/", protocol)
		expect(c.ClientGetName(ctx), "test")
		values(c, prefix)
		batches(c, prefix)
		watch(c, prefix+"watched")
		must(c.Close() == nil, "close")
	}
}
