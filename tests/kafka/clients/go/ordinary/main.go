// The ordinary programs with the three Go clients: `ordinary CLIENT BOOTSTRAP`.
// tests/suites/programs/clients/__init__.py has the commands and events.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kerr"
)

const (
	partitions = 3
	pause      = 500 * time.Millisecond
)

type roles map[string]func(*job) error
type fields map[string]any

var (
	boot     []string
	printing sync.Mutex
	always   = context.Background()
)

func main() {
	client := map[string]roles{"franz-go": franzRoles, "sarama": saramaRoles, "kafka-go": segmentioRoles}[os.Args[1]]
	boot = strings.Split(os.Args[2], ",")
	stops := map[string]context.CancelFunc{}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		if words[0] == "stop" {
			stops[words[1]]()
			continue
		}
		j := &job{who: words[1], settings: map[string]string{}}
		j.running, stops[j.who] = context.WithCancel(always)
		for _, word := range words[3:] {
			name, value, _ := strings.Cut(word, "=")
			j.settings[name] = value
		}
		go j.supervise(client[words[2]])
	}
}

// A job is one running program.
type job struct {
	who      string
	settings map[string]string
	running  context.Context
	count    int
}

func (j *job) supervise(role func(*job) error) {
	for j.failed("run", role(j)) && !j.isStoppedWithin(pause) {
	}
	j.say("stopped", fields{})
}

func (j *job) isStopped() bool { return j.running.Err() != nil }

func (j *job) isStoppedWithin(duration time.Duration) bool {
	select {
	case <-j.running.Done():
	case <-time.After(duration):
	}
	return j.isStopped()
}

func (j *job) next() int {
	j.count++
	return j.count - 1
}

func (j *job) value(text any, commits bool) string {
	if commits {
		return fmt.Sprint(j.who, "/", text)
	}
	return fmt.Sprint(j.who, "/aborted-", text)
}

// nextRecord announces a record, and returns its partition and value.
func (j *job) nextRecord() (int32, string) {
	number := j.next()
	value := j.value(number, true)
	j.say("sending", fields{"value": value})
	return int32(number % partitions), value
}

// nextTransaction announces a transaction, and returns its name and whether it is to be committed.
func (j *job) nextTransaction() (string, bool) {
	number := j.next()
	name := j.value(number, number%3 != 2)
	j.say("sending", fields{"value": name})
	return name, number%3 != 2
}

func (j *job) holdOpen() {
	j.say("open", fields{})
	duration, _ := time.ParseDuration(j.settings["pause"] + "ms")
	j.isStoppedWithin(duration)
}

func (j *job) times() (times []int64) {
	_ = json.Unmarshal([]byte("["+j.settings["times"]+"]"), &times)
	return times
}

func (j *job) sent(value string, err error) {
	if !j.failed("send", err) {
		j.say("acked", fields{"value": value})
	}
}

func (j *job) record(partition int32, key, value []byte) {
	j.say("record", fields{"partition": partition, "key": text(key), "value": text(value)})
}

// kafka-go gives an empty value for a tombstone, so no program here tells the two apart.
func text(data []byte) any {
	if len(data) == 0 {
		return nil
	}
	return string(data)
}

// failed reports an error, unless there is none or the program was told to stop.
func (j *job) failed(call string, err error) bool {
	if err == nil || j.isStopped() && errors.Is(err, context.Canceled) {
		return false
	}
	j.say("error", fields{"call": call, "error": err.Error(), "code": max(code(err), 0), "text": err.Error()})
	return true
}

func code(err error) int {
	if found, ok := errors.AsType[*kerr.Error](err); ok {
		return int(found.Code)
	}
	if found, ok := errors.AsType[sarama.KError](err); ok {
		return int(found)
	}
	if found, ok := errors.AsType[kafka.Error](err); ok {
		return int(found)
	}
	return 0
}

func (j *job) say(kind string, event fields) {
	event["who"], event["kind"] = j.who, kind
	printing.Lock()
	defer printing.Unlock()
	_ = json.NewEncoder(os.Stdout).Encode(event)
}
