// SPDX-License-Identifier: Apache-2.0

package process

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/hexid"
)

// [Tracing] exports OpenTelemetry traces to the collector that the settings name.
// A slow collector never delays a request. Package api creates the spans.

// Tracing is the source of a member's traces.
type Tracing struct {
	sdk     *sdktrace.TracerProvider // nil: tracing is disabled
	sampler sampler
	log     *slog.Logger
}

// OpenTracing starts to send traces to a collector if the settings name one.
// Traces that the collector does not take are dropped, so that it never slows
// down requests.
func OpenTracing(
	ctx context.Context, c *settings.Config, version string, id uint64, log *slog.Logger,
) (*Tracing, error) {
	p := &Tracing{log: log}
	address := c.TracingEndpoint()
	if address == "" {
		return p, nil
	}
	to := []otlptracegrpc.Option{otlptracegrpc.WithInsecure(), otlptracegrpc.WithEndpoint(address)}
	if strings.Contains(address, "://") {
		to = []otlptracegrpc.Option{otlptracegrpc.WithEndpointURL(address)}
	}
	exporter, err := otlptracegrpc.New(ctx, to...)
	if err != nil {
		return nil, fmt.Errorf("%w: distributed-tracing-address: %v", settings.ErrConfig, err)
	}
	member, err := describe(version, id)
	if err != nil {
		return nil, fmt.Errorf("describe this member in traces: %w", err)
	}
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) { p.log.Warn("cannot export traces", "cause", err) }))
	p.sampler.set(c.TracingRate)
	p.sdk = sdktrace.NewTracerProvider(
		sdktrace.WithBatcher(exporter),
		sdktrace.WithSampler(sdktrace.ParentBased(&p.sampler)),
		sdktrace.WithResource(member),
	)
	p.log.Info("tracing enabled", "to", address, "per_million", c.TracingRate)
	return p, nil
}

// describe names this member in traces. OTEL_SERVICE_NAME and
// OTEL_RESOURCE_ATTRIBUTES override the defaults.
func describe(version string, id uint64) (*resource.Resource, error) {
	return resource.Merge(resource.NewSchemaless(
		attribute.String("service.name", "cleat"), attribute.String("service.version", version),
		attribute.String("service.instance.id", hexid.Short(id)),
	), resource.Environment())
}

const perMillion = 1_000_000

// sampler decides whether to trace requests that their caller does not trace. A
// reload can change its rate.
type sampler struct {
	current atomic.Pointer[sdktrace.Sampler]
}

func (s *sampler) set(rate int64) {
	chosen := sdktrace.NeverSample()
	if rate > 0 {
		chosen = sdktrace.TraceIDRatioBased(float64(rate) / perMillion)
	}
	s.current.Store(&chosen)
}

// ShouldSample implements sdktrace.Sampler.
func (s *sampler) ShouldSample(p sdktrace.SamplingParameters) sdktrace.SamplingResult {
	return (*s.current.Load()).ShouldSample(p)
}

// Description implements sdktrace.Sampler.
func (s *sampler) Description() string { return (*s.current.Load()).Description() }

// SetRate sets how many of a million requests are traced although their caller does not.
func (p *Tracing) SetRate(rate int64) { p.sampler.set(rate) }

// String describes the sampling, after SetRate.
func (p *Tracing) String() string { return p.sampler.Description() }

// Tracer returns the tracer for requests, nil if tracing is disabled.
func (p *Tracing) Tracer() trace.Tracer {
	if p.sdk == nil {
		return nil
	}
	return p.sdk.Tracer("github.com/cleatd/cleat")
}

// Close sends the remaining traces. It gives up after timeout, because the collector
// may hang.
func (p *Tracing) Close(ctx context.Context, timeout time.Duration) {
	if p.sdk == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := p.sdk.Shutdown(ctx); err != nil {
		p.log.Warn("cannot export the last traces", "cause", err)
	}
}
