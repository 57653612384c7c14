// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"encoding/json"
	"unicode/utf8"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/cleatd/cleat/ctl/internal/kubevalue"
	"github.com/cleatd/cleat/internal/usertext"
)

// decodedRecord is a record of get --decode. A value that is not from Kubernetes has neither
// Decoded nor Note.
type decodedRecord struct {
	*mvccpb.KeyValue
	Decoded json.RawMessage `json:"decoded,omitempty"`
	Note    string          `json:"note,omitempty"`
}

func decodedRange(r *pb.RangeResponse, at moment) printable {
	records := mapped(r.GetKvs(), decodeRecord)
	return printable{
		simple: func(p *printer) {
			for i, record := range records {
				if !p.valueOnly {
					p.linef("%s", usertext.Printable(string(record.Key)))
				} else if i > 0 {
					p.linef("---")
				}
				record.printValue(p)
			}
		},
		json: struct {
			*pb.RangeResponse
			Kvs []decodedRecord `json:"kvs,omitempty"`
			At  moment          `json:"at,omitzero"`
		}{r, records, at},
	}
}

func decodeRecord(record *mvccpb.KeyValue) decodedRecord {
	if v, ok := kubevalue.Decode(record.Value); ok {
		return decodedRecord{record, v.JSON, v.Note}
	}
	var custom struct{ APIVersion, Kind string } // custom resources are stored as JSON
	if utf8.Valid(record.Value) && json.Unmarshal(record.Value, &custom) == nil && custom.APIVersion != "" && custom.Kind != "" {
		return decodedRecord{KeyValue: record, Decoded: record.Value}
	}
	return decodedRecord{KeyValue: record}
}

func (r decodedRecord) printValue(p *printer) {
	if r.Note != "" {
		p.linef("# %s", r.Note)
	}
	switch text, err := kubevalue.YAML(r.Decoded); {
	case err == nil:
		_, _ = p.out.Write(text) // Flush reports an error
	case r.Decoded != nil:
		p.linef("# %v\n%s", err, usertext.Printable(string(r.Decoded)))
	case r.Note == "":
		p.linef("%s", usertext.Printable(string(r.Value)))
	}
}
