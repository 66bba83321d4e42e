package route

import (
	"math/rand/v2"
	"sync/atomic"

	"undb.io/sdk-go/internal/keys"
	"undb.io/sdk-go/internal/pb"
)

// Shard is a range of keys and its replicas. Its leader changes in place, so that a failover does not copy the route.
type Shard struct {
	ID       uint64
	Range    keys.Range
	Epoch    *pb.Epoch
	replicas []*pb.Replica
	leader   atomic.Pointer[leader]
}

type leader struct{ replica, term uint64 }

func newShard(sent *pb.Shard) *Shard {
	shard := &Shard{
		ID:       sent.GetShardId(),
		Range:    keys.Range{Start: string(sent.GetRange().GetStart()), End: string(sent.GetRange().GetEnd())},
		Epoch:    sent.GetEpoch(),
		replicas: sent.GetReplicas(),
	}
	shard.leader.Store(&leader{})
	return shard
}

// supersedes reports whether the shard is newer than one that it overlaps.
func (s *Shard) supersedes(old *Shard) bool {
	if s.ID == old.ID && s.Epoch.GetVersion() == old.Epoch.GetVersion() {
		return s.Epoch.GetConf() > old.Epoch.GetConf()
	}
	return s.Epoch.GetVersion() > old.Epoch.GetVersion()
}

// LearnLeader records a leader, unless one of a later term is known.
func (s *Shard) LearnLeader(replica, term uint64) {
	for {
		known := s.leader.Load()
		isNews := term > known.term || (term == known.term && known.replica == 0)
		if !isNews || s.leader.CompareAndSwap(known, &leader{replica, term}) {
			return
		}
	}
}

// ProveLeader records that a store has answered as the leader.
func (s *Shard) ProveLeader(store uint64) {
	known := s.leader.Load()
	for _, replica := range s.replicas {
		if replica.GetStoreId() == store {
			s.leader.CompareAndSwap(known, &leader{replica.GetReplicaId(), known.term})
		}
	}
}

// LeaderStore returns the store of the leader, or 0 if it is unknown.
func (s *Shard) LeaderStore() uint64 {
	id := s.leader.Load().replica
	for _, replica := range s.replicas {
		if replica.GetReplicaId() == id {
			return replica.GetStoreId()
		}
	}
	return 0
}

// Voters returns the stores of the voters, with the leader first.
func (s *Shard) Voters() (stores []uint64) {
	leader := s.LeaderStore()
	if leader != 0 {
		stores = append(stores, leader)
	}
	for _, replica := range s.replicas {
		if replica.GetRole() != pb.Role_ROLE_LEARNER && replica.GetStoreId() != leader {
			stores = append(stores, replica.GetStoreId())
		}
	}
	return stores
}

// AnyVoter returns the store of a random voter that is usable, or 0 if there is none.
func (s *Shard) AnyVoter(usable func(store uint64) bool) uint64 {
	first := int(rand.Uint32() >> 8)
	for i := range s.replicas {
		replica := s.replicas[(first+i)%len(s.replicas)]
		if replica.GetRole() != pb.Role_ROLE_LEARNER && usable(replica.GetStoreId()) {
			return replica.GetStoreId()
		}
	}
	return 0
}
