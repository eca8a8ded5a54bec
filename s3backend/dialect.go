package s3backend

import (
	"crypto/md5"
	"encoding/base64"
	"encoding/binary"
	"hash/crc32"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/locker/locker/casbackend"
)

// dialect is the form of request that a server accepts. The probe finds it.
type dialect struct {
	checksum checksum
	bareETag bool // Ceph compares If-Match with the ETag without its quotes
}

// checksum is the integrity check of a write. A bucket with Object Lock demands one, and several
// compatible servers reject the SDK's default. The probe object stores these numbers.
type checksum int

const (
	noChecksum    checksum = iota
	crc32Checksum          // the SDK's default
	md5Checksum
)

// checksums returns the checksums to try, the client's own choice first.
func checksums(client *s3.Client) []checksum {
	if client.Options().RequestChecksumCalculation == aws.RequestChecksumCalculationWhenSupported {
		return []checksum{crc32Checksum, noChecksum, md5Checksum}
	}
	return []checksum{noChecksum, crc32Checksum, md5Checksum}
}

// addChecksum puts the checksum in a header. The SDK would send it in a trailer, whose framing some
// servers store as part of the object.
func (d dialect) addChecksum(in *s3.PutObjectInput, body []byte) {
	switch d.checksum {
	case crc32Checksum:
		sum := binary.BigEndian.AppendUint32(nil, crc32.ChecksumIEEE(body))
		in.ChecksumCRC32 = new(base64.StdEncoding.EncodeToString(sum))
	case md5Checksum:
		sum := md5.Sum(body)
		in.ContentMD5 = new(base64.StdEncoding.EncodeToString(sum[:]))
	}
}

// configure sets the options of a request. The SDK must not retry, because a repeated write can report
// a conflict with itself.
func (d dialect) configure(o *s3.Options) {
	o.Retryer = aws.NopRetryer{}
	o.DisableLogOutputChecksumValidationSkipped = true // a stored object may have none
	if d.checksum != crc32Checksum {
		o.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
		o.ResponseChecksumValidation = aws.ResponseChecksumValidationWhenRequired
	}
}

func (d dialect) ifMatch(version casbackend.Version) *string {
	if d.bareETag {
		return new(strings.Trim(string(version), `"`))
	}
	return new(string(version))
}
