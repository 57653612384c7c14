// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// floorCluster is the least that members have to do together: a put is answered when
// the leader and one follower have synced it. A follower has two connections to the
// leader. Over one it gets groups of puts to sync, over the other it sends those of its
// own clients. A group is its length and its data, and is answered with one byte.
type floorCluster struct {
	pb.UnimplementedMaintenanceServer
	id uint64

	// of the leader
	sync      func(group []byte) error // to its own file
	followers []net.Conn
	sent      uint64 // groups

	mu      sync.Mutex
	changed *sync.Cond
	synced  uint64 // groups that a follower has synced
}

const (
	floorLeader = 1 // its member ID

	// The first byte of a connection tells what the follower does there.
	syncsGroups = 's'
	sendsGroups = 'p'
)

// joinFloors connects a member to the others, and returns what makes its clients' puts
// durable. The first address is the leader's.
func joinFloors(own string, addresses []string, config *tls.Config, toFile func([]byte) error) (*floorCluster, *journal, error) {
	c := &floorCluster{id: floorLeader + uint64(slices.Index(addresses, own)), sync: toFile}
	if len(addresses) == 1 {
		return c, &journal{sync: toFile}, nil
	}
	if c.id == floorLeader {
		puts, err := c.lead(own, len(addresses)-1, config)
		return c, puts, err
	}
	groups, err := dialFloor(addresses[0], config, syncsGroups)
	if err != nil {
		return nil, nil, err
	}
	go answerGroups(groups, toFile)
	leader, err := dialFloor(addresses[0], config, sendsGroups)
	return c, &journal{sync: func(group []byte) error {
		if err := sendGroup(leader, group); err != nil {
			return err
		}
		_, err := io.ReadFull(leader, make([]byte, 1))
		return err
	}}, err
}

// lead waits for all followers.
func (c *floorCluster) lead(address string, followers int, config *tls.Config) (*journal, error) {
	l, err := tls.Listen("tcp", address, config)
	if err != nil {
		return nil, err
	}
	defer l.Close()
	var clients []net.Conn
	for range 2 * followers {
		conn, err := l.Accept()
		if err != nil {
			return nil, err
		}
		role := make([]byte, 1)
		if _, err := io.ReadFull(conn, role); err != nil {
			return nil, err
		}
		if role[0] == syncsGroups {
			c.followers = append(c.followers, conn)
		} else {
			clients = append(clients, conn)
		}
	}
	c.changed = sync.NewCond(&c.mu)
	puts := &journal{sync: c.replicate}
	for _, conn := range c.followers {
		go c.countSynced(conn)
	}
	for _, conn := range clients {
		go answerGroups(conn, puts.append)
	}
	return puts, nil
}

// replicate returns when this member and one follower have synced a group.
func (c *floorCluster) replicate(group []byte) error {
	c.sent++
	for _, conn := range c.followers {
		if err := sendGroup(conn, group); err != nil {
			return err
		}
	}
	if err := c.sync(group); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.synced < c.sent {
		c.changed.Wait()
	}
	return nil
}

// countSynced counts the groups that a follower has synced, until the process ends.
func (c *floorCluster) countSynced(follower net.Conn) {
	answers := make([]byte, 64)
	for total := uint64(0); ; {
		n, err := follower.Read(answers)
		if err != nil {
			return
		}
		total += uint64(n)
		c.mu.Lock()
		if total > c.synced {
			c.synced = total
			c.changed.Signal()
		}
		c.mu.Unlock()
	}
}

// dialFloor waits until the leader listens. It polls, because all members start at the
// same time and have no other connection.
func dialFloor(leader string, config *tls.Config, role byte) (net.Conn, error) {
	for end := time.Now().Add(readyTimeout); ; time.Sleep(2 * time.Millisecond) {
		conn, err := tls.Dial("tcp", leader, config)
		if err == nil {
			_, err = conn.Write([]byte{role})
			return conn, err
		}
		if time.Now().After(end) {
			return nil, err
		}
	}
}

func sendGroup(conn net.Conn, group []byte) error {
	_, err := conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(group))), group...))
	return err
}

// answerGroups answers each group when handle returns, until the process ends.
func answerGroups(conn net.Conn, handle func([]byte) error) {
	for {
		length := make([]byte, 4)
		if _, err := io.ReadFull(conn, length); err != nil {
			return
		}
		group := make([]byte, binary.BigEndian.Uint32(length))
		if _, err := io.ReadFull(conn, group); err != nil {
			return
		}
		if err := handle(group); err != nil {
			return
		}
		if _, err := conn.Write([]byte{0}); err != nil {
			return
		}
	}
}

// Status tells which member leads.
func (c *floorCluster) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{Header: &pb.ResponseHeader{ClusterId: 1, MemberId: c.id}, Leader: floorLeader}, nil
}
