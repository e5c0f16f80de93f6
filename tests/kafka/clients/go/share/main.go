// Does what ShareWorkers.java does, with franz-go.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	var workers sync.WaitGroup
	for _, modes := range os.Args[5:] {
		options := []kgo.Opt{
			kgo.SeedBrokers(strings.Split(os.Args[1], ",")...), kgo.ShareGroup(os.Args[2]), kgo.ConsumeTopics(strings.Split(os.Args[3], ",")...),
			kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
				for _, result := range results {
					if result.Err != nil {
						fmt.Println("refused", result.Err)
					}
				}
			}),
		}
		if strings.HasSuffix(modes, "record_limit") {
			options = append(options, kgo.ShareMaxRecords(500), kgo.ShareMaxRecordsStrict())
		}
		client, err := kgo.NewClient(options...)
		check(err)
		workers.Go(func() { work(client, os.Args[4], strings.HasPrefix(modes, "explicit")) })
	}
	workers.Wait()
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func work(client *kgo.Client, stop string, isExplicit bool) {
	defer client.Close()
	for _, err := os.Stat(stop); err != nil; _, err = os.Stat(stop) {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		fetches := client.PollFetches(ctx)
		cancel()
		for _, failed := range fetches.Errors() {
			// The second: a node was killed just when the client had connected.
			if _, isEOF := errors.AsType[*kgo.ErrFirstReadEOF](failed.Err); !isEOF && failed.Err != context.DeadlineExceeded {
				check(failed.Err)
			}
		}
		for record := range fetches.RecordsAll() {
			fmt.Println("took", string(record.Value), record.DeliveryCount())
			if isExplicit {
				acknowledge(client, record)
			}
		}
	}
}

func acknowledge(client *kgo.Client, record *kgo.Record) {
	switch value := string(record.Value); {
	case strings.HasPrefix(value, "bad"):
		record.Ack(kgo.AckReject)
	case strings.HasPrefix(value, "later") && record.DeliveryCount() == 1:
		record.Ack(kgo.AckRelease)
	case strings.HasPrefix(value, "slow"):
		for end := time.Now().Add(time.Until(record.AcquisitionDeadline()) * 3 / 2); time.Now().Before(end); {
			record.Ack(kgo.AckRenew)
			check(client.FlushAcks(context.Background()))
			time.Sleep(200 * time.Millisecond)
		}
		record.Ack(kgo.AckAccept)
	default:
		record.Ack(kgo.AckAccept)
	}
}
