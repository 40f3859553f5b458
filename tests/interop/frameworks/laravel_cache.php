<?php
// Everyday calls of Laravel's cache with phpredis: laravel_cache.php URL.
// Each call must have its effect. Some may raise instead, and then their names are printed.

foreach (['Cache', 'Redis', 'Container'] as $part) {
    require "Illuminate/$part/autoload.php";
}

function same($got, $wanted)
{
    if ($got !== $wanted) {
        throw new Exception(json_encode($got) . ' instead of ' . json_encode($wanted));
    }
}

function mayBeRefused($name, $call)
{
    try {
        $call();
    } catch (RedisException) {
        echo "$name\n";
    }
}

$server = ['url' => $argv[1]];
$redis = new Illuminate\Redis\RedisManager(
    new Illuminate\Container\Container,
    'phpredis',
    ['default' => $server, 'other' => $server],
);
$cache = new Illuminate\Cache\Repository(new Illuminate\Cache\RedisStore($redis));
$client = $redis->connection()->client();

$large = str_repeat('0123456789', 100000);
same([$cache->add('a', $large, 3600), $cache->add('a', 'other', 3600)], [true, false]);
same($client->ttl('a') > 3000, true);
$cache->putMany(['b' => [2], 'c' => 3], 3600);
same($cache->many(['a', 'b', 'none']), ['a' => $large, 'b' => [2], 'none' => null]);
same([$cache->increment('c', 2), $cache->pull('c'), $cache->has('c')], [5, '5', false]);

[$mine, $theirs] = [$cache->lock('lock', 3600), $cache->lock('lock', 3600)];
same([$mine->get(), $theirs->get(), $theirs->release()], [true, false, false]);
same([$mine->release(), $theirs->get()], [true, true]);

$limiter = new Illuminate\Cache\RateLimiter($cache);
$logins = array_filter(range(1, 100), fn () => $limiter->attempt('login', 5, fn () => true, 3600));
same([count($logins), $client->ttl('login') > 3000], [5, true]);

$client->watch('w');
same($client->multi()->set('w', 'mine')->exec(), [true]);
$client->watch('w');
$redis->connection('other')->set('w', 'theirs');
same([$client->multi()->set('w', 'mine')->exec(), $client->get('w')], [false, 'theirs']);

mayBeRefused('eval', fn () => same($client->eval('return 1'), 1));
mayBeRefused('evalSha', fn () => same($client->evalSha(sha1('return 1')), 1));
mayBeRefused('script', fn () => same($client->script('load', 'return 1'), sha1('return 1')));
mayBeRefused('watch_many', fn () => same($client->watch(['a', 'b']), true));
$client->unwatch();
mayBeRefused('watch_other', function () use ($redis) {
    $other = $redis->connection('other')->client();
    $other->watch('w');
    same($other->multi()->set('x', 1)->exec(), [true]);
});
mayBeRefused('tags', function () use ($cache, $client) {
    $cache->tags('tag')->put('tagged', 1, 3600);
    $cache->tags('tag')->flush();
    same($client->keys('*tagged'), []);
});
$cache->flush();
same($client->dbSize(), 0);
