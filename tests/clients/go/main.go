// Command goclient uses a cluster through Nomad's Go SDK, one part after another.
//
// Usage: goclient PART...
//
// Address and token come from NOMAD_ADDR and NOMAD_TOKEN. Each part prints one line, "PART: RESULT". The first that
// fails ends the program with status 1 and says what differs.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/hashicorp/nomad/api"
)

// limit is the longest that one part may take.
const limit = 60 * time.Second

// A part uses one subject of the API and returns what it saw.
type part func(ctx context.Context, client *api.Client) (string, error)

var parts = map[string]part{
	"jobs":        jobs,
	"scaling":     scaling,
	"dispatch":    dispatch,
	"events":      events,
	"logs":        logs,
	"files":       files,
	"exec":        execute,
	"drain":       drain,
	"node-meta":   nodeMeta,
	"variables":   variables,
	"locks":       locks,
	"tokens":      tokens,
	"search":      search,
	"deployments": deployments,
	"evaluations": evaluations,
	"lists":       lists,
	"history":     history,
	"agent":       agent,
	"monitor":     monitor,
	"metrics":     metrics,
	"operator":    operator,
	"places":      places,
	"volumes":     volumes,
	"keyring":     keyring,
	"snapshot":    snapshot,
	"logins":      logins,
	"versions":    versions,
	"periodic":    periodic,
	"allocations": allocations,
	"sizing":      recommendations,
}

func main() {
	client, err := api.NewClient(api.DefaultConfig())
	if err != nil {
		fail("client", err)
	}
	for _, name := range os.Args[1:] {
		run, known := parts[name]
		if !known {
			fail(name, errors.New("there is no such part"))
		}
		ctx, cancel := context.WithTimeout(context.Background(), limit)
		result, err := run(ctx, client)
		cancel()
		if err != nil {
			fail(name, err)
		}
		fmt.Printf("%s: %s\n", name, result)
	}
}

func fail(name string, err error) {
	fmt.Fprintf(os.Stderr, "%s: %v\n", name, err)
	os.Exit(1)
}

// differs returns an error when got is not what was wanted.
func differs[T comparable](what string, got, want T) error {
	if got == want {
		return nil
	}
	return fmt.Errorf("%s is %v instead of %v", what, got, want)
}

// first returns the first error of several checks.
func first(found ...error) error {
	for _, err := range found {
		if err != nil {
			return err
		}
	}
	return nil
}

// refused returns an error unless err is an answer of the API with this status.
func refused(what string, err error, status int) error {
	var answer api.UnexpectedResponseError
	if !errors.As(err, &answer) {
		return fmt.Errorf("%s: %v instead of an answer with status %d", what, err, status)
	}
	return differs("status of "+what, answer.StatusCode(), status)
}

// watch repeats a blocking query until done says so; each query waits for a change after the last answer.
func watch(ctx context.Context, read func(*api.QueryOptions) (*api.QueryMeta, bool, error)) error {
	options := (&api.QueryOptions{WaitTime: 10 * time.Second}).WithContext(ctx)
	for {
		meta, done, err := read(options)
		if err != nil || done {
			return err
		}
		if meta.LastIndex < options.WaitIndex {
			return fmt.Errorf("index went back from %d to %d", options.WaitIndex, meta.LastIndex)
		}
		options.WaitIndex = meta.LastIndex
	}
}
