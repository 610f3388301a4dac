// The arguments arrive in rdi, rsi and rdx. No instruction touches a byte outside their ranges.

.pushsection .text.tidings_memcpy, "ax"

.macro function name
    .globl \name
    .type \name, @function
    \name:
.endm

// Loads or stores 64 bytes with four registers.
.macro load64 at, a, b, c, d
    movups \a, [\at]
    movups \b, [\at + 16]
    movups \c, [\at + 32]
    movups \d, [\at + 48]
.endm
.macro store64 at, a, b, c, d
    movups [\at], \a
    movups [\at + 16], \b
    movups [\at + 32], \c
    movups [\at + 48], \d
.endm

// Copies rdx bytes from rsi to rdi, and returns rdi. The ranges may overlap.
//
// Up to 64 bytes are copied as a head and a tail, which together cover the range. Both are loaded
// before either is stored.
.p2align 6
.if {is_replacement}
function memcpy
function memmove
.endif
function tidings_memmove
    mov rax, rdi
    cmp rdx, 16
    jb .Lbelow_16
    cmp rdx, 32
    ja .Labove_32
    movups xmm0, [rsi]
    movups xmm1, [rsi + rdx - 16]
    movups [rdi], xmm0
    movups [rdi + rdx - 16], xmm1
    ret
.Lbelow_16:
    cmp edx, 8
    jb .Lbelow_8
    mov rcx, [rsi]
    mov rsi, [rsi + rdx - 8]
    mov [rdi], rcx
    mov [rdi + rdx - 8], rsi
    ret
.Lbelow_8:
    cmp edx, 4
    jb .Lbelow_4
    mov ecx, [rsi]
    mov esi, [rsi + rdx - 4]
    mov [rdi], ecx
    mov [rdi + rdx - 4], esi
    ret
.Lbelow_4:
    test edx, edx
    jz .Lcopied
    // The first, the middle and the last byte.
    mov r8, rdx
    shr r8, 1
    movzx ecx, byte ptr [rsi]
    movzx r9d, byte ptr [rsi + r8]
    movzx esi, byte ptr [rsi + rdx - 1]
    mov [rdi], cl
    mov [rdi + r8], r9b
    mov [rdi + rdx - 1], sil
.Lcopied:
    ret
.Labove_32:
    cmp rdx, 64
    ja .Labove_64
    movups xmm0, [rsi]
    movups xmm1, [rsi + 16]
    movups xmm2, [rsi + rdx - 32]
    movups xmm3, [rsi + rdx - 16]
    movups [rdi], xmm0
    movups [rdi + 16], xmm1
    movups [rdi + rdx - 32], xmm2
    movups [rdi + rdx - 16], xmm3
    ret
.Labove_64:
    mov rcx, rdi
    sub rcx, rsi
    cmp rcx, rdx
    jb .Lbackwards          // The target begins within the source.
    cmp rdx, 2048
    jb .Lforwards
    neg rcx
    cmp rcx, rdx
    jb .Lforwards           // The source begins within the target.
    // At this length, the string instruction makes up for its slow start.
    mov rcx, rdx
    rep movsb
    ret
.Lforwards:
    // The loop may overwrite the last 64 bytes of the source, so they are loaded first.
    sub rdx, 64
    load64 rsi+rdx, xmm4, xmm5, xmm6, xmm7
    xor ecx, ecx
.Lnext_forwards:
    load64 rsi+rcx, xmm0, xmm1, xmm2, xmm3
    store64 rdi+rcx, xmm0, xmm1, xmm2, xmm3
    add rcx, 64
    cmp rcx, rdx
    jb .Lnext_forwards
    store64 rdi+rdx, xmm4, xmm5, xmm6, xmm7
    ret
.Lbackwards:
    // Here the loop may overwrite the first 64 bytes.
    load64 rsi, xmm4, xmm5, xmm6, xmm7
.Lnext_backwards:
    sub rdx, 64
    load64 rsi+rdx, xmm0, xmm1, xmm2, xmm3
    store64 rdi+rdx, xmm0, xmm1, xmm2, xmm3
    cmp rdx, 64
    ja .Lnext_backwards
    store64 rdi, xmm4, xmm5, xmm6, xmm7
    ret

// Compares rdx bytes at rdi and rsi. The sign of the result is that of the first difference.
.p2align 6
.if {is_replacement}
function memcmp
function bcmp
.endif
function tidings_memcmp
    cmp rdx, 8
    jb .Lbytes
    sub rdx, 8
    xor r8d, r8d
.Lnext_word:
    // The last word ends with the range, and may repeat bytes that were equal.
    cmp r8, rdx
    cmova r8, rdx
    mov rax, [rdi + r8]
    mov rcx, [rsi + r8]
    cmp rax, rcx
    jne .Lwords_differ
    cmp r8, rdx
    lea r8, [r8 + 8]
    jb .Lnext_word
    xor eax, eax
    ret
.Lwords_differ:
    bswap rax
    bswap rcx
    cmp rax, rcx
    sbb eax, eax
    or eax, 1
    ret
.Lbytes:
    xor eax, eax
    xor r8d, r8d
.Lnext_byte:
    cmp r8, rdx
    je .Lcompared
    movzx eax, byte ptr [rdi + r8]
    movzx ecx, byte ptr [rsi + r8]
    inc r8
    sub eax, ecx
    jz .Lnext_byte
.Lcompared:
    ret

.purgem function
.purgem load64
.purgem store64
.popsection
