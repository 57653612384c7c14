// SPDX-License-Identifier: Apache-2.0

package api

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/reflection"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	reflectionalpha "google.golang.org/grpc/reflection/grpc_reflection_v1alpha"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
)

// etcdFiles maps the names under which etcd's protocol files were compiled to
// those under which they import one another. Without it, reflection cannot
// resolve their imports.
var etcdFiles = map[string]string{
	"rpc.proto":     "etcd/api/etcdserverpb/rpc.proto",
	"kv.proto":      "etcd/api/mvccpb/kv.proto",
	"auth.proto":    "etcd/api/authpb/auth.proto",
	"version.proto": "etcd/api/versionpb/version.proto",
}

// registerReflection lets callers on the Unix socket list services and
// messages, so that tools like grpcurl need no .proto files. As in etcd, the
// network listeners do not offer it.
func registerReflection(g *grpc.Server) {
	known := sync.OnceValues(func() (*protoregistry.Files, error) { return serviceFiles(g) })
	o := reflection.ServerOptions{Services: g, DescriptorResolver: resolver(known)}
	reflectionpb.RegisterServerReflectionServer(g, reflection.NewServerV1(o))
	reflectionalpha.RegisterServerReflectionServer(g, reflection.NewServer(o))
}

// maxReflectionRequestBytes is ample for a name. A response repeats its request, and no
// pool counts it.
const maxReflectionRequestBytes = 4 << 10

var errReflectionRequest = status.Errorf(codes.ResourceExhausted, "cleat: a reflection request may have at most %d bytes", maxReflectionRequestBytes)

type reflectionStream struct{ grpc.ServerStream }

func (r reflectionStream) RecvMsg(m any) error {
	err := r.ServerStream.RecvMsg(m)
	if request, ok := m.(proto.Message); err == nil && ok && proto.Size(request) > maxReflectionRequestBytes {
		return errReflectionRequest
	}
	return err
}

// resolver builds the descriptors on first use: few callers need them, and it
// takes as long as the rest of the server's start.
type resolver func() (*protoregistry.Files, error)

func (known resolver) FindFileByPath(path string) (protoreflect.FileDescriptor, error) {
	files, err := known()
	if err != nil {
		return nil, fmt.Errorf("describe the services: %w", err)
	}
	return files.FindFileByPath(path)
}

func (known resolver) FindDescriptorByName(name protoreflect.FullName) (protoreflect.Descriptor, error) {
	files, err := known()
	if err != nil {
		return nil, fmt.Errorf("describe the services: %w", err)
	}
	return files.FindDescriptorByName(name)
}

func serviceFiles(g *grpc.Server) (*protoregistry.Files, error) {
	all := map[string]*descriptorpb.FileDescriptorProto{}
	for name := range g.GetServiceInfo() {
		described, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name))
		if errors.Is(err, protoregistry.NotFound) {
			continue // the service has no descriptor in this program
		}
		if err != nil {
			return nil, err
		}
		if err := collect(all, described.ParentFile().Path()); err != nil {
			return nil, err
		}
	}
	return protodesc.NewFiles(&descriptorpb.FileDescriptorSet{File: slices.Collect(maps.Values(all))})
}

// collect adds a file and its imports, under the names that imports use.
func collect(all map[string]*descriptorpb.FileDescriptorProto, path string) error {
	compiled := path
	for from, to := range etcdFiles {
		if path == from || path == to {
			compiled, path = from, to
		}
	}
	if all[path] != nil {
		return nil
	}
	found, err := protoregistry.GlobalFiles.FindFileByPath(compiled)
	if errors.Is(err, protoregistry.NotFound) {
		return fmt.Errorf("no descriptor of %s in this program: %w", path, err)
	}
	if err != nil {
		return err
	}
	f := protodesc.ToFileDescriptorProto(found)
	f.Name = &path
	all[path] = f
	for i, imported := range f.Dependency {
		if to, etcds := etcdFiles[imported]; etcds {
			f.Dependency[i] = to
		}
		if err := collect(all, imported); err != nil {
			return err
		}
	}
	return nil
}
