package sqlbackend

import (
	"bytes"
	"encoding/hex"
	"slices"
	"strconv"
)

// These functions return one field of each row as a PostgreSQL array. It is in text form, which every
// driver can send.

func byteaArray[Row any](rows []Row, field func(Row) string) string {
	return array(rows, func(b []byte, row Row) []byte {
		b = append(b, `"\\x`...)
		b = hex.AppendEncode(b, []byte(field(row)))
		return append(b, '"')
	})
}

func textArray[Row any](rows []Row, field func(Row) string) string {
	return array(rows, func(b []byte, row Row) []byte {
		b = append(b, '"')
		for _, c := range []byte(field(row)) {
			if c == '"' || c == '\\' {
				b = append(b, '\\')
			}
			b = append(b, c)
		}
		return append(b, '"')
	})
}

func bigintArray[Row any](rows []Row, field func(Row) int64) string {
	return array(rows, func(b []byte, row Row) []byte { return strconv.AppendInt(b, field(row), 10) })
}

func array[Row any](rows []Row, appendElement func([]byte, Row) []byte) string {
	text := []byte{'{'}
	for i, row := range rows {
		text = append(appendElement(text, row), ',')
		if i == 0 {
			text = slices.Grow(text, len(text)*len(rows))
		}
	}
	return string(bytes.TrimSuffix(text, []byte{','})) + "}"
}
