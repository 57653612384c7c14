// SPDX-License-Identifier: Apache-2.0

package waiting

import (
	"context"
	"slices"

	"google.golang.org/grpc"
)

// [RegisterPartial] registers gRPC services that a role implements only in part. The remaining
// methods return an error that explains the refusal. An agent, a trial and the waiting role use it.

// RegisterPartial adds a service whose errors, nil included, pass through explain. That replaces the
// errors of the methods which server does not implement.
func RegisterPartial(r grpc.ServiceRegistrar, service grpc.ServiceDesc, server any, explain func(error) error) {
	service.Methods = slices.Clone(service.Methods)
	service.Streams = slices.Clone(service.Streams)
	for i, m := range service.Methods {
		service.Methods[i].Handler = func(
			srv any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor,
		) (any, error) {
			response, err := m.Handler(srv, ctx, decode, intercept)
			return response, explain(err)
		}
	}
	for i, m := range service.Streams {
		service.Streams[i].Handler = func(srv any, stream grpc.ServerStream) error {
			return explain(m.Handler(srv, stream))
		}
	}
	r.RegisterService(&service, server)
}

// RefusingRegistrar is a registrar whose services return a refusal.
type RefusingRegistrar struct {
	Next    grpc.ServiceRegistrar
	Refusal error
}

// RegisterService implements grpc.ServiceRegistrar.
func (r RefusingRegistrar) RegisterService(original *grpc.ServiceDesc, implementation any) {
	service := *original
	service.Methods = slices.Clone(service.Methods)
	service.Streams = slices.Clone(service.Streams)
	refuse := func(any, context.Context, func(any) error, grpc.UnaryServerInterceptor) (any, error) {
		return nil, r.Refusal
	}
	for i := range service.Methods {
		service.Methods[i].Handler = refuse
	}
	for i := range service.Streams {
		service.Streams[i].Handler = func(any, grpc.ServerStream) error { return r.Refusal }
	}
	r.Next.RegisterService(&service, implementation)
}
