// A Multiboot kernel that counts its boots in the first sector of its last disk, which ext4 leaves unused.
// It is for a guest whose host is itself emulated: Linux does not boot there within ten minutes.
// The driver follows Virtio 1.2, sections 2.7.2 (legacy virtqueues), 4.2.4 (legacy MMIO) and 5.2 (block devices).

#include <stdint.h>

// QEMU's `microvm` fills its transports from the last one.
enum { FIRST_TRANSPORT = 0xfeb00000, TRANSPORT_SIZE = 512, SERIAL_PORT = 0x3f8, PAGE = 4096, QUEUE_SIZE = 4 };
enum { DEVICE_ID = 2, FEATURES = 8, PAGE_SIZE = 10, QUEUE_NUM = 14, QUEUE_PFN = 16, NOTIFY = 20, STATUS = 28 };
enum { BLOCK_DEVICE = 2, HAS_FLUSH = 1 << 9, DRIVER_READY = 7 };
enum { NEXT = 1, WRITABLE = 2 };
enum operation { READ = 0, WRITE = 1, FLUSH = 4 };

struct descriptor { uint64_t address; uint32_t length; uint16_t flags, next; };

static volatile struct {
    struct descriptor descriptors[QUEUE_SIZE];
    struct { uint16_t flags, index, ring[QUEUE_SIZE]; } available;
    _Alignas(PAGE) struct { uint16_t flags, index; uint64_t ring[QUEUE_SIZE]; } used;
} queue;
static volatile uint8_t sector[512];
static volatile uint32_t *disk = (uint32_t *)FIRST_TRANSPORT;

asm(".text; .balign 4; .long 0x1badb002, 0, -0x1badb002\n"
    ".lcomm stack, 4096\n"
    ".global _start\n"
    "_start: mov $stack + 4096, %esp; call count_boot; hlt");

static void print(const char *text) {
    while (*text) asm volatile("outb %0, %w1" : : "a"(*text++), "d"(SERIAL_PORT));
}

// Returns 0 on success.
static int request(enum operation operation) {
    volatile uint64_t header[2] = {operation, 0};
    volatile uint8_t status = 1;
    queue.descriptors[0] = (struct descriptor){(uintptr_t)header, sizeof header, NEXT, operation == FLUSH ? 2 : 1};
    queue.descriptors[1] = (struct descriptor){(uintptr_t)sector, sizeof sector, operation == READ ? NEXT | WRITABLE : NEXT, 2};
    queue.descriptors[2] = (struct descriptor){(uintptr_t)&status, 1, WRITABLE, 0};
    queue.available.index++;
    disk[NOTIFY] = 0;
    while (queue.used.index != queue.available.index) {}
    return status;
}

void count_boot(void) {
    while (disk[DEVICE_ID] != BLOCK_DEVICE) disk += TRANSPORT_SIZE / sizeof *disk;
    disk[STATUS] = 0;
    disk[FEATURES] = HAS_FLUSH;
    disk[PAGE_SIZE] = PAGE;
    disk[QUEUE_NUM] = QUEUE_SIZE;
    disk[QUEUE_PFN] = (uintptr_t)&queue / PAGE;
    disk[STATUS] = DRIVER_READY;

    if (request(READ)) return print("cannot read the disk\n");
    sector[0]++;
    if (request(WRITE) || request(FLUSH)) return print("cannot write the disk\n");
    print("\nboot ");
    print((char[]){'0' + sector[0], 0});
    print("\nicefield: ready\n");
}
