// Package lockurl parses the URLs that name a backend, and hides their passwords.
package lockurl
