// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"

	"github.com/gorilla/websocket"
	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// A jsonConn sends the calls of gRPC clients to etcd's JSON API on a Unix socket: unary
// calls over HTTP, and streams over websockets.
type jsonConn struct{ transport *http.Transport }

var jsonDecoder = protojson.UnmarshalOptions{DiscardUnknown: true}

func newJSONConn(socket string) jsonConn {
	return jsonConn{&http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}}}
}

func (c jsonConn) Invoke(ctx context.Context, method string, in, out any, _ ...grpc.CallOption) error {
	body, err := protojson.Marshal(in.(proto.Message))
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://localhost"+jsonPath(method), bytes.NewReader(body))
	if err != nil {
		return err
	}
	outgoing, _ := metadata.FromOutgoingContext(ctx)
	request.Header["Authorization"] = outgoing.Get("token")
	response, err := c.transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err = io.ReadAll(response.Body)
	if err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s: %s", request.URL.Path, response.Status, body)
	}
	return jsonDecoder.Unmarshal(body, out.(proto.Message))
}

// NewStream returns a stream that is closed when ctx is canceled.
func (c jsonConn) NewStream(ctx context.Context, _ *grpc.StreamDesc, method string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	dialer := websocket.Dialer{NetDialContext: c.transport.DialContext}
	socket, _, err := dialer.DialContext(ctx, "ws://localhost"+jsonPath(method), nil)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = socket.Close() }) // Nobody waits for a response any more.
	return jsonStream{socket: socket}, nil
}

func (c jsonConn) Close() error {
	c.transport.CloseIdleConnections()
	return nil
}

// jsonPath returns the path that a method's annotation names. Those of locks and
// elections have none, and follow from the method's name.
func jsonPath(method string) string {
	name := protoreflect.FullName(strings.ReplaceAll(method[1:], "/", "."))
	if found, err := protoregistry.GlobalFiles.FindDescriptorByName(name); err == nil {
		if path := proto.GetExtension(found.Options(), annotations.E_Http).(*annotations.HttpRule).GetPost(); path != "" {
			return path
		}
	}
	return strings.ToLower(fmt.Sprintf("/v3/%s/%s", name.Parent().Name(), name.Name()))
}

// A jsonStream can only send and receive.
type jsonStream struct {
	grpc.ClientStream
	socket *websocket.Conn
}

func (s jsonStream) SendMsg(m any) error {
	text, err := protojson.Marshal(m.(proto.Message))
	if err != nil {
		return err
	}
	return s.socket.WriteMessage(websocket.TextMessage, text)
}

func (s jsonStream) RecvMsg(m any) error {
	var message struct{ Result, Error json.RawMessage }
	if err := s.socket.ReadJSON(&message); err != nil {
		return err
	}
	if message.Result == nil {
		return fmt.Errorf("the stream has failed: %s", message.Error)
	}
	return jsonDecoder.Unmarshal(message.Result, m.(proto.Message))
}
