// SPDX-License-Identifier: Apache-2.0

package released

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	reflection "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

func (m member) testGRPC(t *testing.T) {
	present := list{}
	for _, name := range m.services(t) {
		present[name] = ""
		found, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name))
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		service := found.(protoreflect.ServiceDescriptor)
		addMethods(present, service)
		// The messages of etcd and gRPC are not ours to change.
		if !strings.HasPrefix(name, "etcdserverpb.") && !strings.HasPrefix(name, "grpc.") {
			file := service.ParentFile()
			addMessages(present, file.Messages())
			addEnums(present, file.Enums())
			for i := range file.Services().Len() { // other members and joining machines call some of them
				addMethods(present, file.Services().Get(i))
			}
		}
	}
	check(t, "grpc", present)
}

// services are those that the member serves at its socket.
func (m member) services(t *testing.T) (names []string) {
	t.Helper()
	connection, err := grpc.NewClient("unix://"+m.socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer connection.Close()
	stream, err := reflection.NewServerReflectionClient(connection).ServerReflectionInfo(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := stream.Send(&reflection.ServerReflectionRequest{
		MessageRequest: &reflection.ServerReflectionRequest_ListServices{},
	}); err != nil {
		t.Fatal(err)
	}
	response, err := stream.Recv()
	if err != nil {
		t.Fatal(err)
	}
	for _, service := range response.GetListServicesResponse().GetService() {
		names = append(names, service.GetName())
	}
	return names
}

func addMethods(to list, service protoreflect.ServiceDescriptor) {
	for i := range service.Methods().Len() {
		method := service.Methods().Get(i)
		to[fmt.Sprintf("%s/%s", service.FullName(), method.Name())] = fmt.Sprintf("(%s%s) %s%s",
			stream(method.IsStreamingClient()), method.Input().FullName(), stream(method.IsStreamingServer()), method.Output().FullName())
	}
}

func stream(is bool) string {
	if is {
		return "stream "
	}
	return ""
}

// addMessages lists each field with what is on the wire and in JSON.
func addMessages(to list, messages protoreflect.MessageDescriptors) {
	for i := range messages.Len() {
		message := messages.Get(i)
		to[string(message.FullName())] = ""
		for j := range message.Fields().Len() {
			field := message.Fields().Get(j)
			kind := field.Kind().String()
			if field.Message() != nil {
				kind = string(field.Message().FullName())
			} else if field.Enum() != nil {
				kind = string(field.Enum().FullName())
			}
			to[string(field.FullName())] = fmt.Sprintf("%d %s %s", field.Number(), field.Cardinality(), kind)
		}
		addMessages(to, message.Messages())
		addEnums(to, message.Enums())
	}
}

func addEnums(to list, enums protoreflect.EnumDescriptors) {
	for i := range enums.Len() {
		for j := range enums.Get(i).Values().Len() {
			value := enums.Get(i).Values().Get(j)
			to[fmt.Sprintf("%s.%s", enums.Get(i).FullName(), value.Name())] = fmt.Sprint(value.Number())
		}
	}
}
