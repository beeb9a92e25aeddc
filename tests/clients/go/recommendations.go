package main

import (
	"context"
	"fmt"

	"github.com/hashicorp/nomad/api"
)

// recommendations submits two, dismisses one and applies the other.
func recommendations(_ context.Context, client *api.Client) (string, error) {
	const id = "go-sized"
	if _, _, err := client.Jobs().Register(service(id, "true", 0), nil); err != nil {
		return "", err
	}
	all := client.Recommendations()
	var ids []string
	for _, resource := range []string{"CPU", "MemoryMB"} {
		made, _, err := all.Upsert(&api.Recommendation{JobID: id, Group: group, Task: task, Resource: resource, Value: 48}, nil)
		if err != nil {
			return "", err
		}
		ids = append(ids, made.ID)
	}
	_, deleteErr := all.Delete(ids[:1], nil)
	listed, _, listErr := all.List(&api.QueryOptions{Params: map[string]string{"job": id}})
	read, _, readErr := all.Info(ids[1], nil)
	applied, _, applyErr := all.Apply(ids[1:], false)
	_, _, gone := all.Info(ids[1], nil)
	job, _, jobErr := client.Jobs().Info(id, nil)
	if err := first(deleteErr, listErr, readErr, applyErr, jobErr, refused("an applied one", gone, 404)); err != nil {
		return "", err
	}
	memory := *job.TaskGroups[0].Tasks[0].Resources.MemoryMB
	return fmt.Sprintf("%d listed, %d job from %d to %d MiB", len(listed), len(applied.UpdatedJobs), read.Current, memory), purge(client, id)
}
