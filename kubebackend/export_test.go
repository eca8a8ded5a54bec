package kubebackend

import "github.com/locker/locker/casbackend"

var LeaseName = leaseName

func (b *Backend) Store() casbackend.Store { return b.store }
