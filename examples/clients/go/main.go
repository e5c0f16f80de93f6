// Publishes an order, then reads what the group "billing" has not read yet.
package main

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	penstock "orders/stubs/penstock/v1"
)

const keepaliveInterval = 10 * time.Second

func main() {
	ctx := metadata.AppendToOutgoingContext(context.Background(), "authorization", "Bearer "+os.Getenv("PENSTOCK_TOKEN"))
	calls, streams := connect(), connect() // in a proxy, answers could wait behind unread records

	// With the same request id, the order is written once, however often it is sent.
	key, value := "ada", "12 pears"
	order := &penstock.PublishRequest{
		Topic: "orders", Records: []*penstock.PublishRecord{{KeyText: &key, ValueText: &value}}, RequestId: rand.Text()}
	repeat(func() error {
		call, cancel := context.WithTimeout(ctx, 30*time.Second)
		defer cancel()
		_, err := penstock.NewProducerServiceClient(calls).Publish(call, order)
		return err
	})

	// Unacknowledged records are delivered again, so remember the next offset of each partition.
	nextOffsets := map[uint32]int64{}
	repeat(func() error {
		return read(ctx, streams, calls, func(record *penstock.SubscribedRecord) {
			if record.Offset >= nextOffsets[record.Partition] {
				fmt.Println(record.GetKeyText(), record.GetValueText())
				nextOffsets[record.Partition] = record.Offset + 1
			}
		})
	})
}

// read handles and acknowledges the records of one stream, until it ends.
func read(ctx context.Context, streams, calls *grpc.ClientConn, handle func(*penstock.SubscribedRecord)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // this ends the stream, so that the group does not wait for it

	// A frozen node's stream is silent. The timer runs only while the program waits for a response.
	silence := time.AfterFunc(3*keepaliveInterval, cancel)
	defer silence.Stop()
	stream, err := penstock.NewConsumerServiceClient(streams).Subscribe(ctx, &penstock.SubscribeRequest{
		Topics: []string{"orders"}, Group: "billing", Text: true, UntilEnd: true,
		KeepaliveInterval: durationpb.New(keepaliveInterval)})
	for err == nil {
		var response *penstock.SubscribeResponse
		silence.Reset(3 * keepaliveInterval)
		response, err = stream.Recv()
		silence.Stop()
		if err != nil || len(response.Records) == 0 {
			continue // an empty response only keeps the stream alive
		}
		for _, record := range response.Records {
			handle(record)
		}
		call, cancel := context.WithTimeout(ctx, 30*time.Second)
		_, err = penstock.NewConsumerServiceClient(calls).Acknowledge(call, &penstock.AcknowledgeRequest{Position: response.Position})
		cancel()
	}
	if err == io.EOF {
		return nil
	}
	return err
}

// repeat tries again after the codes with which a call may end while a node or a proxy restarts.
func repeat(work func() error) {
	for {
		switch err := work(); status.Code(err) {
		case codes.Unavailable, codes.Unknown, codes.Internal, codes.Canceled, codes.Unimplemented,
			codes.DeadlineExceeded, codes.ResourceExhausted, codes.FailedPrecondition:
			log.Print("trying again: ", err)
			time.Sleep(time.Second)
		default:
			check(err)
			return
		}
	}
}

func connect() *grpc.ClientConn {
	authorities, err := os.ReadFile(os.Getenv("PENSTOCK_TLS_CA"))
	check(err)
	certificate, err := tls.LoadX509KeyPair(os.Getenv("PENSTOCK_TLS_CERTIFICATE"), os.Getenv("PENSTOCK_TLS_KEY"))
	check(err)
	config := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{certificate}}
	config.RootCAs.AppendCertsFromPEM(authorities)
	connection, err := grpc.NewClient(os.Getenv("PENSTOCK_BOOTSTRAP"), grpc.WithTransportCredentials(credentials.NewTLS(config)))
	check(err)
	return connection
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
