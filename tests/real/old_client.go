// Puts keys into etcd at once, with the grpc-go that Debian ships, and prints each call's code.
// Its authority is that of a resolver's target, and the first call's token ends in a line break.
//
// usage: old_client HOST:PORT PUTS
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// verbatim passes messages as bytes.
type verbatim struct{}

func (verbatim) Marshal(message interface{}) ([]byte, error) { return message.([]byte), nil }
func (verbatim) Unmarshal([]byte, interface{}) error         { return nil }
func (verbatim) Name() string                                { return "proto" }

func main() {
	puts, err := strconv.Atoi(os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	connection, err := grpc.Dial(os.Args[1], grpc.WithInsecure(), grpc.WithAuthority("services/etcd"))
	if err != nil {
		log.Fatal(err)
	}
	codes := make([]string, puts)
	var calls sync.WaitGroup
	for number := range codes {
		calls.Add(1)
		go func(number int) {
			defer calls.Done()
			ctx := context.Background()
			if number == 0 {
				ctx = metadata.AppendToOutgoingContext(ctx, "token", "secret\n")
			}
			request := []byte(fmt.Sprintf("\x0a\x08key/%04d", number))
			err := connection.Invoke(ctx, "/etcdserverpb.KV/Put", request, nil, grpc.ForceCodec(verbatim{}))
			codes[number] = status.Code(err).String()
		}(number)
	}
	calls.Wait()
	if err := json.NewEncoder(os.Stdout).Encode(codes); err != nil {
		log.Fatal(err)
	}
}
