package s3backend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go/logging"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

func init() { backend.Register(scheme, open) }

const maxConns = 25 // one for each place of a casbackend.Limiter, and one for its probe

// settings is a parsed URL.
type settings struct {
	Options
	bucket, region, endpoint string
	pathStyle                *bool // nil unless the URL sets it
}

func open(ctx context.Context, cfg locker.Config) (locker.Locker, error) {
	s, err := parseURL(cfg.URL)
	if err != nil {
		return nil, err
	}
	s.Logger = cfg.Logger
	builder := awshttp.NewBuildableClient().WithTransportOptions(func(t *http.Transport) {
		t.MaxConnsPerHost, t.MaxIdleConnsPerHost = maxConns, maxConns
		if cfg.Dial != nil {
			t.DialContext = cfg.Dial
		}
	})
	shared, err := config.LoadDefaultConfig(ctx, config.WithRegion(s.region), config.WithHTTPClient(builder))
	if err != nil {
		return nil, err
	}
	if withCA, ok := shared.HTTPClient.(*awshttp.BuildableClient); ok {
		builder = withCA
	}
	// The SDK's own HTTP client cannot close its connections.
	transport := builder.GetTransport()
	transport.IdleConnTimeout = 0 // none, because a new connection may be refused
	conns := &http.Client{
		Transport:     transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	client := s3.NewFromConfig(shared, s.apply, func(o *s3.Options) { o.HTTPClient = conns })
	if client.Options().Region == "" {
		return nil, errors.New("no region is configured: add ?region= to the URL, or set AWS_REGION")
	}
	b, err := newBackend(ctx, client, s.bucket, s.Options, own(transport))
	if err != nil {
		return nil, err
	}
	return b, nil
}

// apply overrides the SDK's configuration, which may also name an endpoint.
func (s settings) apply(o *s3.Options) {
	o.Logger = logging.Nop{} // the SDK would print a warning for each reply that is cut off
	// The probe adds a checksum if the bucket demands one.
	o.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
	o.ResponseChecksumValidation = aws.ResponseChecksumValidationWhenRequired
	if s.endpoint != "" {
		o.BaseEndpoint = &s.endpoint
	}
	if o.BaseEndpoint != nil {
		o.UsePathStyle, o.Region = true, cmp.Or(o.Region, "us-east-1")
	}
	if s.pathStyle != nil {
		o.UsePathStyle = aws.ToBool(s.pathStyle)
	}
}

// parseURL quotes no value in an error, because a misplaced secret could be anywhere.
func parseURL(u *url.URL) (settings, error) {
	s := settings{Options: Options{Prefix: u.Path}, bucket: u.Host}
	query, err := url.ParseQuery(u.RawQuery)
	switch {
	case u.User != nil:
		return s, errors.New("the URL must not contain credentials: use the AWS environment variables or configuration files")
	case u.Host == "" || u.Port() != "":
		return s, errors.New("the URL must name a bucket: write s3://bucket/prefix, and ?endpoint= for a server")
	case err != nil:
		return s, errors.New("the URL's parameters are malformed")
	}
	for name, values := range query {
		var valid bool
		var want string
		switch value := values[0]; name {
		case "region":
			s.region, valid, want = value, value != "", "a name such as eu-west-1"
		case "endpoint":
			s.endpoint, valid, want = value, validEndpoint(value), "an http or https URL without credentials"
		case "path_style":
			on, err := strconv.ParseBool(value)
			s.pathStyle, valid, want = &on, err == nil, "true or false"
		case "cleanup":
			s.Cleanup, err = strconv.ParseBool(value)
			valid, want = err == nil, "true or false"
		case "poll":
			s.PollInterval, err = time.ParseDuration(value)
			valid, want = err == nil && s.PollInterval >= time.Millisecond, "a duration of at least 1ms"
		case "clock_skew":
			s.ClockSkew, err = time.ParseDuration(value)
			valid, want = err == nil && s.ClockSkew > 0, "a positive duration"
		case "sse":
			s.Encryption = types.ServerSideEncryption(value)
			valid, want = isEncryption(s.Encryption), encryptions
		case "sse_kms_key_id":
			s.KMSKeyID, valid, want = value, value != "", "the ID, alias or ARN of a key"
		default:
			return s, fmt.Errorf("unsupported URL parameter %.20q (supported: "+
				"cleanup, clock_skew, endpoint, path_style, poll, region, sse, sse_kms_key_id)", name)
		}
		if !valid || len(values) > 1 {
			return s, fmt.Errorf("URL parameter %q must be given once, as %s", name, want)
		}
	}
	return s, nil
}

func validEndpoint(endpoint string) bool {
	u, err := url.Parse(endpoint)
	return err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Host != "" && u.User == nil && u.RawQuery == ""
}
