package undb

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"undb.io/sdk-go/internal/pb"
)

const (
	// A repeated request recognizes the table that it has created by this annotation.
	creationIDAnnotation = "undb.io/creation-id"
	createTimeout        = time.Minute
	readyPoll            = 100 * time.Millisecond
)

// TableOptions are the settings of a new table. The zero value is a range table with one shard and three replicas.
type TableOptions struct {
	// Hashed spreads the keys by their hash instead of keeping them in order.
	Hashed bool
	// Shards makes it a hash table that begins with this many shards. The default is 1.
	Shards int
	// SplitKeys are the keys at which the shards of a range table begin, in ascending order.
	SplitKeys []string
	// LiteralKeys stores keys with a hash tag under their names even before an upgrade from version 0.1.2 is finalized.
	LiteralKeys bool
	// Replicas is the number of replicas of each shard: 1, 3, 5 or 7.
	Replicas int
	// StoreCluster is the StoreCluster that stores the table.
	StoreCluster string
	// TTL applies to records that set none. It must be whole seconds.
	TTL time.Duration
	// QuotaBytes is the size at which writes are rejected.
	QuotaBytes int64
	// Changes records the table's changes, and keeps them for this long, which must be at least an hour.
	Changes time.Duration
	// IfNotExists accepts an existing table, whatever its settings are, unless it lacks the LiteralKeys that are requested.
	IfNotExists bool
}

// TableInfo has the properties and the state of a table.
type TableInfo struct {
	Name string
	// ID differs for a table that is created again under the same name.
	ID uint64
	// Ordered is true for range partitioning, and false for hash partitioning.
	Ordered          bool
	Shards, Replicas int
	// Ready reports whether all its shards serve requests.
	Ready bool
	// Reason says why it is not ready, or names another problem.
	Reason string
}

// tableObject is a Table as the control plane sends and takes it, with only the fields that were given.
type tableObject struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Metadata   struct {
		Name        string            `json:"name"`
		Annotations map[string]string `json:"annotations"`
	} `json:"metadata"`
	Spec struct {
		StoreCluster string `json:"storeCluster,omitzero"`
		TTLSeconds   int64  `json:"ttlSeconds,omitzero"`
		LiteralKeys  bool   `json:"literalKeys,omitzero"`
		Partitioning struct {
			Type      string   `json:"type,omitzero"`
			Shards    int      `json:"shards,omitzero"`
			SplitKeys []string `json:"splitKeys,omitempty"`
		} `json:"partitioning,omitzero"`
		Replication struct {
			Factor int `json:"factor"`
		} `json:"replication,omitzero"`
		Quota struct {
			// The control plane sends a text such as "10Gi".
			Bytes any `json:"bytes"`
		} `json:"quota,omitzero"`
		Changes struct {
			RetentionSeconds int64 `json:"retentionSeconds"`
		} `json:"changes,omitzero"`
	} `json:"spec"`
	Status struct {
		Ready, LiteralKeys                        bool
		Reason                                    string
		TableID                                   uint64
		Shards, Replication, ShardsWithOldOptions int
	} `json:"status,omitzero"`
}

func (o *TableOptions) object(name, creationID string) (string, error) {
	if o.TTL%time.Second != 0 || o.Changes%time.Second != 0 {
		return "", invalid("TableOptions.TTL and Changes must be whole seconds, as in 30*time.Second")
	}
	object := tableObject{APIVersion: "undb.io/v1alpha1", Kind: "Table"}
	object.Metadata.Name, object.Metadata.Annotations = name, map[string]string{creationIDAnnotation: creationID}
	spec := &object.Spec
	if o.Hashed || o.Shards != 0 {
		spec.Partitioning.Type = "hash"
	}
	if o.QuotaBytes != 0 {
		spec.Quota.Bytes = o.QuotaBytes
	}
	spec.Partitioning.Shards, spec.Partitioning.SplitKeys = o.Shards, o.SplitKeys
	spec.Replication.Factor, spec.StoreCluster, spec.LiteralKeys = o.Replicas, o.StoreCluster, o.LiteralKeys
	spec.TTLSeconds, spec.Changes.RetentionSeconds = int64(o.TTL/time.Second), int64(o.Changes/time.Second)
	text, err := json.Marshal(object)
	return string(text), err
}

func (o *tableObject) info() TableInfo {
	status := o.Status
	return TableInfo{
		Name: o.Metadata.Name, ID: status.TableID, Ordered: o.Spec.Partitioning.Type != "hash", Shards: status.Shards,
		Replicas: status.Replication, Ready: status.Ready && status.ShardsWithOldOptions == 0, Reason: status.Reason,
	}
}

// CreateTable creates a table, waits until it is ready, and opens it. This needs the right to administer the table.
//
// An existing table is never changed. It is an [ErrTableExists], unless the options have IfNotExists. If the context has no deadline,
// the call takes at most a minute. If the time runs out during the wait, the error is an [ErrUnavailable], and the table remains.
func (c *Client) CreateTable(ctx context.Context, name string, options TableOptions) (*Table, error) {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, createTimeout)
		defer cancel()
	}
	creationID := rand.Text()
	object, err := options.object(name, creationID)
	if err != nil {
		return nil, err
	}
	found, err := c.findTable(ctx, name)
	if errors.Is(err, ErrTableNotFound) {
		request := &pb.ApplyRequest{ObjectJson: object, CreateOnly: true}
		if err = c.administer(ctx, "Apply", request, &pb.ApplyResponse{}); err == nil || codeOf(err) == pb.ErrorCode_ALREADY_EXISTS {
			found, err = c.findTable(ctx, name)
		}
		err = unknownOutcome(err)
	}
	if err != nil {
		return nil, err
	}
	isCreated := found.Metadata.Annotations[creationIDAnnotation] == creationID
	if options.LiteralKeys && !found.Status.LiteralKeys {
		return nil, newError(pb.ErrorCode_ALREADY_EXISTS,
			"table %q exists without literal keys, and its naming cannot be changed; create a table with another name", name)
	}
	if !isCreated && !options.IfNotExists {
		return nil, newError(pb.ErrorCode_ALREADY_EXISTS, "table %q exists, and was not changed; set IfNotExists, or change it with `undb set`", name)
	}
	return c.openWhenReady(ctx, name)
}

func (c *Client) openWhenReady(ctx context.Context, name string) (*Table, error) {
	reason := "its state is unknown"
	for {
		found, err := c.findTable(ctx, name)
		if err != nil && !isRetryable(err) {
			return nil, err
		}
		if err == nil && !found.info().Ready {
			reason = found.Status.Reason
		} else if err == nil {
			reason = "its route has not arrived"
			table, err := c.Table(ctx, name)
			switch {
			case err == nil && table.live.route.Load().TableID == found.Status.TableID:
				return table, nil
			case err == nil:
				// The route is that of a deleted table with the same name.
				table.live.refresh()
			case !isRetryable(err) && !errors.Is(err, ErrTableNotFound):
				return nil, err
			}
		}
		if !sleep(ctx, readyPoll) {
			return nil, expired(ctx.Err(), fmt.Sprintf("table %q exists, but is not ready yet: %s; `undb describe table %s` shows its progress", name, reason, name))
		}
	}
}

// ListTables returns the tables that the client may administer, in the order of their names.
func (c *Client) ListTables(ctx context.Context) ([]TableInfo, error) {
	objects, err := c.tableObjects(ctx, "")
	var tables []TableInfo
	for _, object := range objects {
		tables = append(tables, object.info())
	}
	slices.SortFunc(tables, func(a, b TableInfo) int { return cmp.Compare(a.Name, b.Name) })
	return tables, err
}

// DeleteTable deletes a table. Its data is kept for seven days, during which `undb undelete table` brings it back.
func (c *Client) DeleteTable(ctx context.Context, name string) error {
	return c.deleteTable(ctx, name, false)
}

// DeleteTableNow deletes a table and its data immediately and permanently.
func (c *Client) DeleteTableNow(ctx context.Context, name string) error {
	return c.deleteTable(ctx, name, true)
}

func (c *Client) deleteTable(ctx context.Context, name string, now bool) error {
	found, err := c.findTable(ctx, name)
	if err != nil {
		return err
	}
	// With the id, a repeated request cannot delete a later table that has the same name.
	request := &pb.DeleteObjectRequest{Kind: "tables", Name: name, TableId: found.Status.TableID, Now: now}
	return unknownOutcome(c.administer(ctx, "Delete", request, &pb.DeleteObjectResponse{}))
}

func (c *Client) findTable(ctx context.Context, name string) (*tableObject, error) {
	if name == "" {
		return nil, invalid("the table name must not be empty")
	}
	objects, err := c.tableObjects(ctx, name)
	if len(objects) == 0 {
		return nil, cmp.Or(err, error(tableNotFound(name)))
	}
	return &objects[0], nil
}

// tableObjects returns the table with this name, or all tables if the name is empty.
func (c *Client) tableObjects(ctx context.Context, name string) ([]tableObject, error) {
	response := &pb.GetObjectsResponse{}
	if err := c.administer(ctx, "Get", &pb.GetObjectsRequest{Kind: "tables", Name: name}, response); err != nil {
		return nil, err
	}
	objects := make([]tableObject, len(response.GetObjectsJson()))
	for i, text := range response.GetObjectsJson() {
		if err := json.Unmarshal([]byte(text), &objects[i]); err != nil {
			return nil, newError(pb.ErrorCode_INTERNAL, "the control plane sent an invalid table: %v", err)
		}
	}
	return objects, nil
}

type adminResponse interface {
	proto.Message
	GetError() *pb.Error
}

// administer makes an administrative call, which must be safe to repeat, at one endpoint after the other.
func (c *Client) administer(ctx context.Context, method string, request proto.Message, response adminResponse) error {
	turn := 0
	return c.untilAvailable(ctx, func(ctx context.Context) error {
		token, err := c.config.token()
		if err != nil {
			return err
		}
		// An endpoint that hangs must leave time for the others.
		ctx, cancel := context.WithTimeout(ctx, controlTimeout<<min(turn/len(c.config.Endpoints), 3))
		defer cancel()
		endpoint := c.config.Endpoints[turn%len(c.config.Endpoints)]
		turn++
		if err = c.invoke(ctx, endpoint, "/undb.v1.Admin/"+method, token, request, response); err == nil && response.GetError() != nil {
			return fromWire(response.GetError())
		}
		return err
	})
}

// unknownOutcome accounts for an administrative call that has run out of time or lost its connection, and may still take effect.
func unknownOutcome(err error) error {
	if !isRetryable(err) {
		return err
	}
	ambiguous := newError(pb.ErrorCode_AMBIGUOUS, "the change may have been made; list the tables to find out (%v)", err)
	ambiguous.cause = errors.Unwrap(err)
	return ambiguous
}
