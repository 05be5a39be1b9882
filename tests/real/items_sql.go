// Serves proto/items.proto from the PostgreSQL table `items`, through a database/sql pool.
// Each request is one transaction.
package main

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"log"
	"net"

	"github.com/lib/pq"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	poolConnections = 10
	insertOne       = "INSERT INTO items VALUES ($1, $2)"
	insertMany      = "INSERT INTO items SELECT * FROM unnest($1::text[], $2::text[])"
	selectOne       = "SELECT body FROM items WHERE id = $1"
	orUpdate        = " ON CONFLICT (id) DO UPDATE SET body = excluded.body"
)

// Item and List also stand for ItemId, Result and ResultList, which have the same wire format.
type Item struct {
	Id   string `protobuf:"bytes,1,opt,name=id,proto3"`
	Text string `protobuf:"bytes,2,opt,name=text,proto3"`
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

type writer func(context.Context, *sql.DB, []*Item) error

var writers = map[string]writer{
	"insert":      oneStatement(""),
	"upsert":      oneStatement(orUpdate),
	"upsert-each": upsertEach,
}

func oneStatement(onConflict string) writer {
	return func(ctx context.Context, db *sql.DB, items []*Item) error {
		// A single call must not pay for arrays, which would overstate the gain of batching.
		if len(items) == 1 {
			_, err := db.ExecContext(ctx, insertOne+onConflict, items[0].Id, items[0].Text)
			return err
		}
		var ids, texts pq.StringArray
		for _, item := range items {
			ids = append(ids, item.Id)
			texts = append(texts, item.Text)
		}
		_, err := db.ExecContext(ctx, insertMany+onConflict, ids, texts)
		return err
	}
}

func upsertEach(ctx context.Context, db *sql.DB, items []*Item) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	upsert, err := tx.PrepareContext(ctx, insertOne+orUpdate)
	if err != nil {
		return err
	}
	for _, item := range items {
		if _, err := upsert.ExecContext(ctx, item.Id, item.Text); err != nil {
			return err
		}
	}
	return tx.Commit()
}

type service struct {
	db    *sql.DB
	write writer
}

func (s *service) put(ctx context.Context, items []*Item) error {
	err := s.write(ctx, s.db, items)
	var rejected *pq.Error
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return status.FromContextError(ctx.Err()).Err()
	case errors.As(err, &rejected) && rejected.Code.Name() == "deadlock_detected":
		return status.Error(codes.Aborted, err.Error())
	case rejected != nil && rejected.Code.Name() == "unique_violation":
		return status.Error(codes.AlreadyExists, err.Error())
	// Invalid data, or a key that is too long for the index.
	case rejected != nil && (rejected.Code.Class() == "22" || rejected.Code.Class() == "54"):
		return status.Error(codes.InvalidArgument, err.Error())
	default:
		return status.Error(codes.Internal, err.Error())
	}
}

func putItem(s any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
	item := &Item{}
	if err := decode(item); err != nil {
		return nil, err
	}
	return item, s.(*service).put(ctx, []*Item{item})
}

func batchPutItems(s any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
	list := &List{}
	if err := decode(list); err != nil {
		return nil, err
	}
	return list, s.(*service).put(ctx, list.Items)
}

func getItem(s any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
	item := &Item{}
	if err := decode(item); err != nil {
		return nil, err
	}
	err := s.(*service).db.QueryRowContext(ctx, selectOne, item.Id).Scan(&item.Text)
	if errors.Is(err, sql.ErrNoRows) {
		return nil, status.Error(codes.NotFound, "there is no such item")
	}
	return item, err
}

func main() {
	listen := flag.String("listen", "", "HOST:PORT")
	database := flag.String("database", "", "PostgreSQL's URL")
	write := flag.String("write", "insert", "insert or upsert in one statement, or upsert-each with one for each row")
	flag.Parse()
	if *listen == "" || *database == "" || writers[*write] == nil {
		flag.Usage()
		log.Fatal("-listen, -database and a known -write are required")
	}
	db, err := sql.Open("postgres", *database)
	if err != nil {
		log.Fatal(err)
	}
	db.SetMaxOpenConns(poolConnections)
	db.SetMaxIdleConns(poolConnections)
	listener, err := net.Listen("tcp", *listen)
	if err != nil {
		log.Fatal(err)
	}
	server := grpc.NewServer()
	server.RegisterService(&grpc.ServiceDesc{
		ServiceName: "working.Items",
		HandlerType: (*any)(nil),
		Methods: []grpc.MethodDesc{
			{MethodName: "PutItem", Handler: putItem},
			{MethodName: "BatchPutItems", Handler: batchPutItems},
			{MethodName: "GetItem", Handler: getItem},
		},
	}, &service{db: db, write: writers[*write]})
	log.Fatal(server.Serve(listener))
}
