// OCache from Go, over gRPC: store, read, replace on a condition, delete.
// README.md has the commands that generate cachepb and ocachepb.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"example/cachepb"
	"example/ocachepb"
)

const chunkBytes = 256 << 10

type client struct {
	cache   cachepb.CacheServiceClient
	objects ocachepb.ObjectsClient
}

// put stores a value of any length and returns its version. A nil condition always holds.
func (c client) put(ctx context.Context, key string, value []byte, condition *ocachepb.Condition) (uint64, error) {
	stream, err := c.objects.Put(ctx)
	if err != nil {
		return 0, err
	}
	err = stream.Send(&ocachepb.PutRequest{Header: &ocachepb.PutHeader{
		Key:       key,
		Condition: condition,
		Expiry:    &ocachepb.Expiry{Kind: &ocachepb.Expiry_TtlSeconds{TtlSeconds: 3600}},
	}})
	for err == nil && len(value) > 0 {
		n := min(len(value), chunkBytes)
		err = stream.Send(&ocachepb.PutRequest{Chunk: value[:n]})
		value = value[n:]
	}
	// io.EOF means that the node has ended the call. CloseAndRecv returns the reason.
	if err != nil && err != io.EOF {
		return 0, err
	}
	response, err := stream.CloseAndRecv()
	return response.GetVersion(), err
}

// get reads a whole value. A miss is not an error.
func (c client) get(ctx context.Context, key string) (value []byte, found bool, err error) {
	stream, err := c.cache.Get(ctx, &cachepb.GetRequest{Key: key})
	if err != nil {
		return nil, false, err
	}
	for {
		part, err := stream.Recv()
		switch {
		case err == io.EOF:
			return value, true, nil
		case status.Code(err) == codes.NotFound:
			return nil, false, nil
		case err != nil:
			return nil, false, err
		}
		value = append(value, part.Data...)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	if len(os.Args) != 2 {
		log.Fatalf("usage: %s host:port", os.Args[0])
	}
	conn, err := grpc.NewClient(os.Args[1], grpc.WithTransportCredentials(insecure.NewCredentials()))
	check(err)
	defer conn.Close()
	c := client{cachepb.NewCacheServiceClient(conn), ocachepb.NewObjectsClient(conn)}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	const key = "example/greeting"
	version, err := c.put(ctx, key, []byte("Hello, cache"), nil)
	check(err)
	value, _, err := c.get(ctx, key)
	check(err)
	fmt.Printf("get: %s\n", value)

	unchanged := &ocachepb.Condition{Kind: &ocachepb.Condition_Version{Version: version}}
	_, err = c.put(ctx, key, []byte("Hello again"), unchanged)
	check(err)
	_, refusal := c.put(ctx, key, []byte("Too late"), unchanged)
	value, _, err = c.get(ctx, key)
	check(err)
	fmt.Printf("replaced: %s\nold version: %s\n", value, status.Code(refusal))

	_, err = c.objects.Delete(ctx, &ocachepb.DeleteRequest{Key: key})
	check(err)
	_, found, err := c.get(ctx, key)
	check(err)
	fmt.Println("found after delete:", found)
}
