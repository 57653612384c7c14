// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io/fs"
	"regexp"
	"strings"
)

// service is a gRPC service of the admin API.
type service struct {
	name, file, comment string
	methods             []method
}

type method struct{ name, request, response, comment string }

var (
	serviceDeclaration = regexp.MustCompile(`(?m)^((?://.*\n)*)service (\w+) \{\n((?s:.*?))^\}`)
	methodDeclaration  = regexp.MustCompile(`(?m)^((?: *//.*\n)*) *rpc (\w+)\((.*?)\) returns \((.*?)\)`)
)

// findServices reads the .proto files, because the descriptors in package admin have
// no comments.
func findServices(checkout fs.FS) ([]service, error) {
	files, err := fs.Glob(checkout, "admin/*.proto")
	if err != nil {
		return nil, err
	}
	var services []service
	for _, file := range files {
		text, err := fs.ReadFile(checkout, file)
		if err != nil {
			return nil, err
		}
		for _, found := range serviceDeclaration.FindAllStringSubmatch(string(text), -1) {
			s := service{name: found[2], file: file, comment: commentText(found[1])}
			comment := ""
			for _, rpc := range methodDeclaration.FindAllStringSubmatch(found[3], -1) {
				if own := commentText(rpc[1]); own != "" {
					comment = own
				} else if !strings.Contains(comment, rpc[2]) { // methods may share a comment
					return nil, fmt.Errorf("%s: %s.%s has no comment", file, s.name, rpc[2])
				}
				s.methods = append(s.methods, method{rpc[2], rpc[3], rpc[4], comment})
			}
			services = append(services, s)
		}
	}
	return services, nil
}

func commentText(lines string) string {
	return strings.Join(strings.Fields(regexp.MustCompile(`(?m)^ *//`).ReplaceAllString(lines, "")), " ")
}

func servicesReference(services []service) *markdown {
	m := newMarkdown("Admin API")
	m.block("The gRPC services of package `cleat.admin.v1` cover what etcd's API does not. " +
		"The `.proto` files define their messages, and the Go package `github.com/cleatd/cleat/admin` has the clients. " +
		"The Unix socket also serves gRPC reflection.")
	for _, s := range services {
		m.heading(2, s.name)
		m.block(escape(s.comment) + " It is defined in " + code(s.file) + ".")
		var rows [][]string
		for _, rpc := range s.methods {
			rows = append(rows, []string{code(rpc.name), code(rpc.request) + " → " + code(rpc.response), escape(rpc.comment)})
		}
		m.table([]string{"Method", "Messages", "Description"}, rows)
	}
	return m
}
