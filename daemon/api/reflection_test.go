// SPDX-License-Identifier: Apache-2.0

package api

import (
	"strings"
	"testing"

	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/cleatd/cleat/internal/state"
)

// grpcurl does what the tool does without .proto files: it requests the file of
// a symbol, then its imports, until all are resolved.
type grpcurl struct {
	t      *testing.T
	stream reflectionpb.ServerReflection_ServerReflectionInfoClient
	files  map[string]*descriptorpb.FileDescriptorProto
}

func (g *grpcurl) send(r *reflectionpb.ServerReflectionRequest) *reflectionpb.ServerReflectionResponse {
	g.t.Helper()
	if err := g.stream.Send(r); err != nil {
		g.t.Fatal(err)
	}
	response, err := g.stream.Recv()
	if err != nil {
		g.t.Fatal(err)
	}
	if e := response.GetErrorResponse(); e != nil {
		g.t.Fatalf("%v: %s", r, e.ErrorMessage)
	}
	return response
}

func (g *grpcurl) take(r *reflectionpb.ServerReflectionRequest) {
	g.t.Helper()
	for _, raw := range g.send(r).GetFileDescriptorResponse().FileDescriptorProto {
		f := new(descriptorpb.FileDescriptorProto)
		if err := proto.Unmarshal(raw, f); err != nil {
			g.t.Fatal(err)
		}
		g.files[f.GetName()] = f
	}
	for _, f := range g.files {
		for _, imported := range f.Dependency {
			if g.files[imported] == nil {
				g.take(&reflectionpb.ServerReflectionRequest{MessageRequest: &reflectionpb.ServerReflectionRequest_FileByFilename{FileByFilename: imported}})
			}
		}
	}
}

// The descriptors on the socket are complete for every accepted caller.
func TestReflection_DescribesAllServices(t *testing.T) {
	s := startServer(t, func(c *Config) {
		c.AuthorizeSocketUser = func(uint32, []uint32) (state.Identity, error) { return state.Identity{Name: "alice"}, nil }
	})
	stream, err := reflectionpb.NewServerReflectionClient(s.dial(t)).ServerReflectionInfo(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	g := &grpcurl{t: t, stream: stream, files: map[string]*descriptorpb.FileDescriptorProto{}}
	list := g.send(&reflectionpb.ServerReflectionRequest{MessageRequest: &reflectionpb.ServerReflectionRequest_ListServices{}})
	var names []string
	for _, service := range list.GetListServicesResponse().Service {
		names = append(names, service.Name)
		g.take(&reflectionpb.ServerReflectionRequest{
			MessageRequest: &reflectionpb.ServerReflectionRequest_FileContainingSymbol{FileContainingSymbol: service.Name},
		})
	}
	set := new(descriptorpb.FileDescriptorSet)
	for _, f := range g.files {
		set.File = append(set.File, f)
	}
	files, err := protodesc.NewFiles(set)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range append(names, "etcdserverpb.KV", "v3lockpb.Lock", "v3electionpb.Election", "grpc.health.v1.Health") {
		if _, err := files.FindDescriptorByName(protoreflect.FullName(name)); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, offered := s.networkGRPC.Servers()[0].GetServiceInfo()[reflectionpb.ServerReflection_ServiceDesc.ServiceName]; offered {
		t.Error("the network listener offers reflection too")
	}
}

func TestReflection_RefusesLargeRequests(t *testing.T) {
	stream, err := reflectionpb.NewServerReflectionClient(startServer(t, nil).dial(t)).ServerReflectionInfo(t.Context())
	if err == nil {
		_ = stream.Send(&reflectionpb.ServerReflectionRequest{Host: strings.Repeat("x", maxReflectionRequestBytes)}) // Recv has the error
		_, err = stream.Recv()
	}
	wantStatus(t, "a large request", err, errReflectionRequest)
}
