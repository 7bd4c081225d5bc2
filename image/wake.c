// The wake program of a warm image (ADR 0064):   wake SEED-DEVICE
//
// In an ordinary boot it ends at once with 1. In a machine that boots to be frozen it sleeps until a network card appears. Then it
// runs in a copy: it gives that its random numbers, time, names and address, and ends with 0. After an error it never ends, so that
// the boot does not go on; the host then boots the machine cold.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <fcntl.h>
#include <net/if.h>
#include <net/if_arp.h>
#include <stdio.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/random.h>
#include <sys/sysinfo.h>
#include <time.h>
#include <unistd.h>

#include <linux/random.h>
#include <linux/rtc.h>
#include <linux/rtnetlink.h>

enum { BLOCK = 4096, RANDOM = 64 };

// The end of the seed: lines of text, zeros, and random bytes.
static _Alignas(BLOCK) char block[BLOCK];

static void must(int done, const char *what) {
  if (done) return;
  dprintf(1, "wake: cannot %s: %m\n", what);
  for (;;) pause();
}

static int read_block(int seed) { return pread(seed, block, BLOCK, lseek(seed, -BLOCK, SEEK_END)) == BLOCK; }

static int create(const char *path) {
  int file = open(path, O_WRONLY | O_CREAT | O_TRUNC, 0644);
  must(file >= 0, "create a file");
  return file;
}

// QEMU does not save pages of zeros. What the boot has used and freed is mostly what the kernel gives out first.
static void zero_free_memory(void) {
  const size_t spare = 6 << 20, most = 512 << 20;
  struct sysinfo now;
  if (sysinfo(&now) || now.freeram < 2 * spare) return;
  size_t size = now.freeram - spare - now.freeram / 8;
  if (size > most) size = most;
  munmap(mmap(NULL, size, PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_POPULATE, -1, 0), size);
}

// Returns the index of the card that ends the sleep.
static int sleep_until_card(void) {
  struct sockaddr_nl links = {.nl_family = AF_NETLINK, .nl_groups = RTMGRP_LINK};
  struct { struct nlmsghdr head; struct ifinfomsg link; } news;
  int kernel = socket(AF_NETLINK, SOCK_RAW, NETLINK_ROUTE);
  must(!bind(kernel, (struct sockaddr *)&links, sizeof links), "watch for cards");
  sync();
  zero_free_memory();
  dprintf(1, "TREFOIL-ASLEEP\n");
  do must(recv(kernel, &news, sizeof news, 0) == sizeof news, "watch for cards");
  while (news.head.nlmsg_type != RTM_NEWLINK || news.link.ifi_type != ARPHRD_ETHER);
  return news.link.ifi_index;
}

// Adding entropy is not enough: the kernel would go on with the frozen key for up to a minute.
static void reseed(int pool) {
  struct { int bits, size; char bytes[RANDOM]; } fresh = {.bits = 8 * RANDOM, .size = RANDOM};
  memcpy(fresh.bytes, block + BLOCK - RANDOM, RANDOM);
  must(!ioctl(pool, RNDADDENTROPY, &fresh) && !ioctl(pool, RNDRESEEDCRNG), "renew the random numbers");
}

// The hardware clock went on while the kernel's stood still. It counts whole seconds.
static void set_clock(int rtc) {
  struct tm now = {0};
  must(!ioctl(rtc, RTC_RD_TIME, &now), "read the clock");
  must(!clock_settime(CLOCK_REALTIME, &(struct timespec){timegm(&now), 500000000}), "set the clock");
}

static void bring_up(int net, int index, const char *ip, unsigned prefix) {
  struct ifreq card = {.ifr_ifindex = index};
  must(!ioctl(net, SIOCGIFNAME, &card), "find the card");
  struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr = {inet_addr(ip)}};
  memcpy(&card.ifr_addr, &address, sizeof address);
  must(!ioctl(net, SIOCSIFADDR, &card), "set the address");
  address.sin_addr.s_addr = htonl(~0ull << (32 - prefix));
  memcpy(&card.ifr_addr, &address, sizeof address);
  must(!ioctl(net, SIOCSIFNETMASK, &card), "set the netmask");
  card.ifr_flags = IFF_UP | IFF_MULTICAST;
  must(!ioctl(net, SIOCSIFFLAGS, &card), "bring the card up");
}

int main(int count, char **arguments) {
  // O_DIRECT: the page cache would have the seed of the frozen machine.
  int seed = count == 2 ? open(arguments[1], O_RDONLY | O_DIRECT) : -1;
  if (!read_block(seed) || strcmp(block, "TREFOIL-FREEZE\n")) return 1;
  int pool = open("/dev/urandom", O_RDWR), rtc = open("/dev/rtc0", O_RDONLY), net = socket(AF_INET, SOCK_DGRAM, 0);
  int machine_id = create("/etc/machine-id"), who = create("/run/who");
  // The card announces its address, for neighbours that have asked for it in vain.
  dprintf(create("/proc/sys/net/ipv4/conf/all/arp_notify"), "1\n");

  int card = sleep_until_card();

  char name[65], ip[16];
  unsigned prefix;
  unsigned long long id[2];
  must(read_block(seed), "read the seed");
  must(sscanf(block, "TREFOIL-IDENTITY name %64s address %15[0-9.]/%u", name, ip, &prefix) == 3, "read the identity");
  reseed(pool);
  set_clock(rtc);
  must(!sethostname(name, strlen(name)), "set the host name");
  must(getrandom(id, sizeof id, 0) == sizeof id && dprintf(machine_id, "%016llx%016llx\n", id[0], id[1]) > 0, "set the machine id");
  dprintf(who, "%s %s\n", name, ip);
  bring_up(net, card, ip, prefix);
  dprintf(1, "TREFOIL-AWAKE host=%s ip=%s time=%lld\n", name, ip, (long long)time(NULL));
  return 0;
}
