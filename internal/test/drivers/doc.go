// Package drivers tests table locks, guards and transaction locks on the PostgreSQL drivers that
// applications bring. It is a module of its own, so that users' programs do not depend on them.
//
// Keep lib/pq at 1.10.4, whose errors have no SQLState method.
package drivers
