// Works off the topic "orders" in the queue "packing", until it is empty.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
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

// pack does the work. It must end with its context, and may be done twice.
func pack(_ context.Context, order string) error {
	if order == "" {
		return errors.New("the order is empty")
	}
	fmt.Println("packed", order)
	return nil
}

// work returns what became of a job. The context ends with the lease.
func work(lease context.Context, job *penstock.Job) *penstock.Settlement {
	settlement := &penstock.Settlement{Receipt: job.Receipt, Action: penstock.SettlementAction_SETTLEMENT_ACTION_DONE}
	if lease.Err() != nil { // another worker may have it
		settlement.Action = penstock.SettlementAction_SETTLEMENT_ACTION_UNTOUCHED
	} else if err := pack(lease, job.GetValueText()); err != nil { // after its last attempt, the queue gives it up
		settlement.Action = penstock.SettlementAction_SETTLEMENT_ACTION_AGAIN
		settlement.Delay, settlement.Reason = durationpb.New(time.Duration(job.Deliveries)*30*time.Second), err.Error()
	}
	return settlement
}

func main() {
	queues := penstock.NewQueueServiceClient(connect())
	ctx := metadata.AppendToOutgoingContext(context.Background(), "authorization", "Bearer "+os.Getenv("PENSTOCK_TOKEN"))
	host, _ := os.Hostname()
	name := fmt.Sprintf("%s-%d", host, os.Getpid())
	request := &penstock.TakeRequest{Queue: "packing", Topics: []string{"orders"}, Worker: name, MaxJobs: 10, Text: true}
	for {
		sent := time.Now()
		call, cancel := context.WithTimeout(ctx, 15*time.Second)
		response, err := queues.Take(call, request) // without settlements, it waits up to 5 s for a job
		cancel()
		switch status.Code(err) {
		case codes.Unavailable, codes.Unknown, codes.Internal, codes.Canceled, codes.Unimplemented,
			codes.DeadlineExceeded, codes.ResourceExhausted:
			log.Print("trying again: ", err)
			time.Sleep(time.Second)
			continue // with the same settlements
		}
		check(err)
		if len(response.Jobs) == 0 && len(request.Settlements) == 0 {
			return // a real worker would go on
		}
		heldUntil := sent.Add(response.Waited.AsDuration() + response.Lease.AsDuration())
		lease, cancel := context.WithDeadline(context.Background(), heldUntil)
		request.QueueId = response.QueueId // if the queue is deleted, fail and do not make it again
		request.Settlements = nil
		for _, job := range response.Jobs {
			request.Settlements = append(request.Settlements, work(lease, job))
		}
		cancel()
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
