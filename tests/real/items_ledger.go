// Serves the writes of proto/items.proto, and appends the id of each applied item to a file, the
// ledger. SIGTERM stops the server gracefully. items_ledger.py is its equivalent in grpcio.
package main

import (
	"context"
	"flag"
	"log"
	"net"
	"os"
	"os/signal"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
)

// The time between applying a write and answering it. It makes calls overlap.
const replyDelay = 10 * time.Millisecond

// Item and List also stand for Result and ResultList, which have the same wire format.
type Item struct {
	Id string `protobuf:"bytes,1,opt,name=id,proto3"`
}

type List struct {
	Items []*Item `protobuf:"bytes,1,rep,name=items,proto3"`
}

func (item *Item) Reset()    { *item = Item{} }
func (*Item) String() string { return "Item" }
func (*Item) ProtoMessage()  {}
func (list *List) Reset()    { *list = List{} }
func (*List) String() string { return "List" }
func (*List) ProtoMessage()  {}

func apply(ledger *os.File, items ...*Item) error {
	lines := ""
	for _, item := range items {
		lines += item.Id + "\n"
	}
	_, err := ledger.WriteString(lines)
	time.Sleep(replyDelay)
	return err
}

func putItem(ledger any, _ context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
	item := &Item{}
	if err := decode(item); err != nil {
		return nil, err
	}
	return item, apply(ledger.(*os.File), item)
}

func batchPutItems(ledger any, _ context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
	list := &List{}
	if err := decode(list); err != nil {
		return nil, err
	}
	return list, apply(ledger.(*os.File), list.Items...)
}

func main() {
	listen := flag.String("listen", "", "HOST:PORT")
	path := flag.String("ledger", "", "the ledger's path")
	streams := flag.Uint("streams", 0, "the stream limit of a connection; 0 for the default")
	ageMillis := flag.Uint("age", 0, "the maximum age of a connection in ms; 0 for none")
	flag.Parse()
	if *listen == "" || *path == "" {
		flag.Usage()
		log.Fatal("-listen and -ledger are required")
	}
	ledger, err := os.OpenFile(*path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		log.Fatal(err)
	}
	terminated := make(chan os.Signal, 1)
	signal.Notify(terminated, syscall.SIGTERM)
	listener, err := net.Listen("tcp", *listen)
	if err != nil {
		log.Fatal(err)
	}
	age := keepalive.ServerParameters{MaxConnectionAge: time.Duration(*ageMillis) * time.Millisecond}
	server := grpc.NewServer(grpc.MaxConcurrentStreams(uint32(*streams)), grpc.KeepaliveParams(age))
	server.RegisterService(&grpc.ServiceDesc{
		ServiceName: "working.Items",
		HandlerType: (*any)(nil),
		Methods: []grpc.MethodDesc{
			{MethodName: "PutItem", Handler: putItem},
			{MethodName: "BatchPutItems", Handler: batchPutItems},
		},
	}, ledger)
	go server.Serve(listener)
	<-terminated
	server.GracefulStop()
}
