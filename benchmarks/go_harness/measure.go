package harness

import (
	"bytes"
	"fmt"
	"math/rand"
	"os"
	"sort"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	// The variable with the process ids of the servers: see benchmarks/common/procfs.py.
	serversVariable = "BENCHMARK_SERVER_PIDS"
	// USER_HZ, the unit of the times in /proc.
	ticksPerSecond = 100
)

// Load mirrors the class in benchmarks/result.py, but Latency has exact microseconds instead of buckets.
type Load struct {
	Records    int        `json:"records"`
	Bytes      int        `json:"bytes"`
	Seconds    float64    `json:"seconds"`
	Latency    [][2]int64 `json:"latency"`
	ClientCPUs float64    `json:"client_cpu_s"`
	ServerCPUs float64    `json:"server_cpu_s"`
}

// Latencies counts durations in microseconds. Not safe for concurrent use.
type Latencies map[int64]int64

// Record counts a duration.
func (l Latencies) Record(duration time.Duration) { l[max(duration.Microseconds(), 0)]++ }

func (l Latencies) rows() [][2]int64 {
	rows := make([][2]int64, 0, len(l))
	for microseconds, count := range l {
		rows = append(rows, [2]int64{microseconds, count})
	}
	sort.Slice(rows, func(i, j int) bool { return rows[i][0] < rows[j][0] })
	return rows
}

// Stopwatch measures wall time, and the CPU time of this process and of the servers.
type Stopwatch struct {
	serverCPU float64
	cpu       float64
	began     time.Time
}

// StartWatch begins the measured time.
func StartWatch() Stopwatch { return Stopwatch{serverSeconds(), cpuSeconds(), time.Now()} }

// Load returns what was measured from the start until now.
func (s Stopwatch) Load(recordBytes, records int, histogram Latencies) *Load {
	seconds, cpu, serverCPU := time.Since(s.began).Seconds(), cpuSeconds()-s.cpu, serverSeconds()-s.serverCPU
	return &Load{records, records * recordBytes, seconds, histogram.rows(), cpu, serverCPU}
}

func cpuSeconds() float64 {
	var usage syscall.Rusage
	Check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
}

// serverSeconds returns the user and system time of all servers so far. It ends the program if one is gone.
func serverSeconds() float64 {
	ticks := 0
	for _, pid := range strings.Fields(os.Getenv(serversVariable)) {
		stat, err := os.ReadFile("/proc/" + pid + "/stat")
		if err != nil {
			Check(fmt.Errorf("a server is gone: %w", err))
		}
		// utime and stime are the 12th and 13th fields after the program's name, which may contain spaces.
		for _, field := range strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))[11:13] {
			count, err := strconv.Atoi(field)
			Check(err)
			ticks += count
		}
	}
	return float64(ticks) / ticksPerSecond
}

// Payload returns incompressible bytes, the same in each run.
func Payload(size int) []byte {
	data := make([]byte, size)
	rand.New(rand.NewSource(1)).Read(data)
	return data
}
