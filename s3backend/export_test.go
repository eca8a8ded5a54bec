package s3backend

import "github.com/locker/locker/casbackend"

func (b *Backend) Store() casbackend.Store { return b.store }
