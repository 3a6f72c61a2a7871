// A file with slow flushes and a cap on writes, to back a loop device. The file system on that device pays for its
// journal as on a real volume.

package main

import (
	"context"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"

	"raftmq/speed/alarm"
)

// Unused bandwidth is saved up for this long, as in the token bucket of a cloud volume.
const burst = 20 * time.Millisecond

type disk struct {
	fs.Inode
	image          int
	flush          time.Duration
	bytesPerSecond int

	busy  sync.Mutex
	timer *alarm.Alarm
	// When the writes so far fit the cap.
	paid time.Time
}

func serveDisk(flush time.Duration, bytesPerSecond int, image, folder string) *fuse.Server {
	descriptor := must(syscall.Open(image, syscall.O_RDWR, 0))
	file := &disk{image: descriptor, flush: flush, bytesPerSecond: bytesPerSecond, timer: must(alarm.New())}
	root := &fs.Inode{}
	return must(fs.Mount(folder, root, &fs.Options{
		MountOptions: fuse.MountOptions{DirectMountStrict: true, MaxWrite: 1 << 20, DisableXAttrs: true},
		OnAdd: func(ctx context.Context) {
			root.AddChild("disk", root.NewPersistentInode(ctx, file, fs.StableAttr{}), false)
		},
	}))
}

func (d *disk) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO, fs.OK
}

func (d *disk) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	var stat syscall.Stat_t
	err := syscall.Fstat(d.image, &stat)
	out.FromStat(&stat)
	out.SetTimeout(time.Hour)
	return fs.ToErrno(err)
}

// Statfs tells the loop device in which units it can discard.
func (d *disk) Statfs(_ context.Context, out *fuse.StatfsOut) syscall.Errno {
	out.Bsize = 4096
	return fs.OK
}

func (d *disk) Allocate(_ context.Context, _ fs.FileHandle, offset, size uint64, mode uint32) syscall.Errno {
	return fs.ToErrno(syscall.Fallocate(d.image, mode, int64(offset), int64(size)))
}

func (d *disk) Read(_ context.Context, _ fs.FileHandle, into []byte, offset int64) (fuse.ReadResult, syscall.Errno) {
	length, err := syscall.Pread(d.image, into, offset)
	return fuse.ReadResultData(into[:max(length, 0)]), fs.ToErrno(err)
}

func (d *disk) Write(_ context.Context, _ fs.FileHandle, data []byte, offset int64) (uint32, syscall.Errno) {
	d.busy.Lock()
	defer d.busy.Unlock()
	if oldest := time.Now().Add(-burst); d.paid.Before(oldest) {
		d.paid = oldest
	}
	d.paid = d.paid.Add(time.Duration(len(data)) * time.Second / time.Duration(d.bytesPerSecond))
	length, err := syscall.Pwrite(d.image, data, offset)
	d.timer.SleepUntil(d.paid)
	return uint32(max(length, 0)), fs.ToErrno(err)
}

func (d *disk) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno {
	d.busy.Lock()
	defer d.busy.Unlock()
	d.timer.SleepUntil(time.Now().Add(d.flush))
	return fs.OK
}
