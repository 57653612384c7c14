// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

const webTokenVariable = "AWS_WEB_IDENTITY_TOKEN_FILE"

// temporaryKeys fetches keys when they are first needed, and again before they expire.
type temporaryKeys struct {
	credentials.IAM
	advice string
}

// newTemporaryKeys returns the provider that s.Credentials names. The library would choose
// by the environment, so an environment that contradicts the setting is an error. A
// security token service (STS) is reached through the transport of the bucket.
func newTemporaryKeys(s Server, endpoint *url.URL, transport http.RoundTripper) (*temporaryKeys, error) {
	k, tokenFile := new(temporaryKeys), os.Getenv(webTokenVariable)
	switch s.Credentials {
	case "web-identity":
		if tokenFile == "" {
			return nil, errors.New("web-identity needs a token: set " + webTokenVariable +
				" and AWS_ROLE_ARN in the environment of cleatd")
		}
		k.advice = "check AWS_ROLE_ARN, AWS_ENDPOINT_URL_STS, and that the role trusts the token in " + webTokenVariable
		k.EKSIdentity.TokenFile, k.Region, k.Endpoint = tokenFile, s.Region, os.Getenv("AWS_ENDPOINT_URL_STS")
		if !strings.HasSuffix(strings.TrimSuffix(endpoint.Hostname(), ".cn"), ".amazonaws.com") {
			// MinIO and Ceph are their own STS, and Amazon must not get their tokens.
			k.Endpoint = cmp.Or(k.Endpoint, endpoint.String())
		}
	case "instance-role":
		if tokenFile != "" {
			return nil, errors.New("instance-role conflicts with the variable " + webTokenVariable + ": use web-identity")
		}
		k.advice = "attach a role to this machine, task or pod; " +
			"in a container on EC2, the metadata service needs a hop limit of 2"
		if os.Getenv("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")+os.Getenv("AWS_CONTAINER_CREDENTIALS_FULL_URI") == "" {
			k.Endpoint = strings.TrimSuffix(os.Getenv("AWS_EC2_METADATA_SERVICE_ENDPOINT"), "/")
		}
		transport = &http.Transport{DisableKeepAlives: true} // without a proxy, which would see the keys, or return its own
	default:
		return nil, errors.New("it is none of keys, web-identity and instance-role")
	}
	// All requests wait for a renewal, and their contexts do not cancel it.
	k.Client = &http.Client{Transport: transport, Timeout: 10 * time.Second}
	return k, nil
}

// RetrieveWithCredContext implements credentials.Provider. It does not wrap the error,
// because a missing token file must not look like a missing object.
func (k *temporaryKeys) RetrieveWithCredContext(c *credentials.CredContext) (credentials.Value, error) {
	keys, err := k.IAM.RetrieveWithCredContext(c)
	if err != nil {
		return keys, fmt.Errorf("get temporary keys for backup-s3-credentials: %v: %s", err, k.advice)
	}
	return keys, nil
}
